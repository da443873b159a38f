package main

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"
)

// outgrowing writes more than the workload's memory holds. A reader then catches up from the disk, beside a steady
// load on another topic.
var outgrowing = &load{connect: (*contender).connectBacklog, turn: (*contender).writeAndCatchUp, topicPerTurn: true}

// liveText describes that steady load.
const liveText = "30,000 × 1 KiB a second, beside that reader"

func (c *contender) connectBacklog(ctx context.Context) error {
	c.live = c.neighbor(steady(moderateRate).workload)
	c.onClose(c.live.checkCount)
	if err := c.live.openTopic(ctx); err != nil {
		return err
	}
	return c.connectProducers(ctx)
}

func (c *contender) writeAndCatchUp(ctx context.Context) (t Turn, err error) {
	if t.Load, err = c.timed(func() (int, error) { return c.writeBacklog(ctx) }); err != nil {
		return t, err
	}
	if err := c.prepare(0); err != nil { // so that the reader does not compete with the write-back
		return t, err
	}
	t.LiveRate, err = c.live.paceDuring(ctx, func() (err error) {
		t.Read, err = c.timed(func() (int, error) { return c.sent(), c.readAll(ctx) })
		return err
	})
	if err != nil {
		return t, err
	}
	t.Latency = c.live.audience.latency()
	return t, nil
}

// writeBacklog sends the workload's messages, or their share for a shortened turn.
func (c *contender) writeBacklog(ctx context.Context) (int, error) {
	share := c.window.Seconds() / publishedTurnTime.Seconds()
	each := max(1, int(share*float64(c.messages))/c.clients)
	n := each * c.clients
	c.lastSize = int64(n * c.size)
	return n, concurrently(c.clients, func(i int) error {
		c.send(ctx, i, each)
		return c.producers[i].flush(ctx)
	})
}

// paceDuring sends every message that becomes due while work runs, and waits until they have arrived. It returns
// their rate.
func (c *contender) paceDuring(ctx context.Context, work func() error) (rate float64, err error) {
	consumer := c.audience[0]
	consumer.expect(0)
	began := time.Now()
	var due atomic.Int64 // messages; 0 until work has ended
	done := make(chan error, 1)
	go func() {
		done <- work()
		due.Store(1 + int64(time.Since(began).Seconds()*float64(c.rate)))
	}()
	sent := 0
	for ctx.Err() == nil && (due.Load() == 0 || int64(sent) < due.Load()) {
		c.sendWhenDue(ctx, began, sent)
		sent++
	}
	if err := cmp.Or(<-done, ctx.Err(), c.producers[0].flush(ctx)); err != nil {
		return 0, err
	}
	consumer.expectInAll(sent)
	err = c.audience.await(ctx)
	return float64(sent) / time.Since(began).Seconds(), err
}
