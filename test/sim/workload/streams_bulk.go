package workload

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
)

// This file has a producer whose runs grow. Their usual size is tiny, so that a few messages fill its window.

const (
	bulkRunBytes  = 256
	grownRunBytes = bulkRunBytes * 5 / 4 // more than any single batch of sendBulk
	bulkMessages  = 60
)

// usualRunBytes returns a client.ProducerOption. The type parameters reach its argument, whose type is not exported.
func usualRunBytes[Option ~func(Config) error, Config interface{ SetUsualRunBytes(int) }](n int) Option {
	return func(c Config) error {
		c.SetUsualRunBytes(n)
		return nil
	}
}

// sendBulk publishes a burst to one partition, and may disturb the connection while a grown run is in flight. After two
// lost connections, that run is sent in parts.
func (w *streams) sendBulk(ctx context.Context, rng *rand.Rand, p *streamProducer) {
	partition := client.Partition(uint32(rng.IntN(w.history.Partitions)))
	for range bulkMessages {
		m := client.Message{Partition: partition, Value: randomValue(rng, 100)}
		s := w.number(p.history, &m)
		w.publish(p.Producer, s, m)
	}
	faults := 0
	if w.Fault("streams.bulk.cuts", 80) {
		faults = rng.IntN(4)
	}
	for n := range faults {
		if !p.awaitGrownRun(ctx) {
			return
		}
		w.Reach("fault during a grown run")
		if n > 0 {
			w.Reach("repeated fault during a grown run")
		}
		OneOf(rng, p.process.Disconnect, func() { p.process.troubleNetwork(ctx, rng) })()
	}
}

// awaitGrownRun reports whether p writes a grown run within a second.
func (p *streamProducer) awaitGrownRun(ctx context.Context) bool {
	p.process.largestRun.Store(0)
	for range 1000 {
		Sleep(ctx, time.Millisecond)
		if p.process.largestRun.Load() > grownRunBytes {
			return true
		}
	}
	return false
}
