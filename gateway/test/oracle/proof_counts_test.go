//go:build clients

package oracle

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	inputTopic      = "input"
	outputTopic     = "output"
	proofPartitions = 6
	roundInterval   = 400 * time.Millisecond
)

// counts feeds a proof with numbered rounds of input, and checks its output. Each key of the output must have the values
// 1, 2, 3 and so on, up to the number of rounds.
type counts struct {
	keys     int
	rounds   atomic.Int64
	endInput func() (rounds int64)

	mu   sync.Mutex
	seen tally // by a reader that runs during the faults
	err  error
}

// tally is what a read_committed reader has seen.
type tally struct {
	last   map[string]int64
	places map[place]bool
}

// place is where a record is in the output.
type place struct {
	partition int32
	offset    int64
}

func newTally() tally { return tally{map[string]int64{}, map[place]bool{}} }

func (t tally) add(r *kgo.Record) error {
	key := string(r.Key)
	t.last[key]++
	t.places[place{r.Partition, r.Offset}] = true
	if string(r.Value) != strconv.FormatInt(t.last[key], 10) {
		return fmt.Errorf("%s has %s in place of %d, at offset %d of partition %d", key, r.Value, t.last[key], r.Offset, r.Partition)
	}
	return nil
}

// count starts the input and the reader. feed must not wait for the cluster.
func (p *proof) count(keys int, feed func(round int64) error) {
	c := &counts{keys: keys, seen: newTally()}
	p.counts = c
	var feeder sync.WaitGroup
	feeding, stop := context.WithCancel(p.t.Context())
	c.endInput = func() int64 {
		stop()
		feeder.Wait()
		return c.rounds.Load()
	}
	p.t.Cleanup(feeder.Wait)
	feeder.Go(func() {
		for feeding.Err() == nil {
			c.fail(feed(c.rounds.Add(1)))
			time.Sleep(roundInterval)
		}
	})
	log, ctx := new(system.Output), p.t.Context()
	reader := p.connect(kgo.ConsumeTopics(outputTopic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), logTo(log, kgo.LogLevelInfo))
	logOnFailure(p.t, "the reader", func() string {
		c.mu.Lock()
		defer c.mu.Unlock()
		return fmt.Sprintf("%sit has %v of %d rounds", log, c.seen.last, c.rounds.Load())
	})
	go func() {
		for ctx.Err() == nil {
			reader.PollFetches(ctx).EachRecord(c.read)
		}
	}()
}

// publisher returns a feed that sends a record to each partition of the input, with a key for each partition.
func (p *proof) publisher(value func(key string, round int64) string) func(int64) error {
	producer := p.connect()
	return func(round int64) error {
		for partition := range int32(proofPartitions) {
			key := fmt.Sprint("key", partition)
			record := &kgo.Record{Topic: inputTopic, Partition: partition, Key: []byte(key), Value: []byte(value(key, round))}
			producer.Produce(p.t.Context(), record, func(_ *kgo.Record, err error) { p.counts.fail(err) })
		}
		return nil
	}
}

// roundNumber is the value for programs that copy their input.
func roundNumber(_ string, round int64) string { return strconv.FormatInt(round, 10) }

func (c *counts) read(r *kgo.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.err = cmp.Or(c.err, c.seen.add(r))
}

func (c *counts) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.err = cmp.Or(c.err, err)
}

// failure returns the first wrong count, or failure of the input.
func (c *counts) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// reached reports whether the output has a round for every key.
func (c *counts) reached(round int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, last := range c.seen.last {
		if last < round {
			return false
		}
	}
	return len(c.seen.last) == c.keys
}

// committed reports whether the reader has got a record.
func (c *counts) committed(at place) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seen.places[at]
}

// requireExact reads the output with new clients, up to a record without a key that it adds to each partition.
func (c *counts) requireExact(p *proof) {
	producer := p.connect()
	for partition := range int32(proofPartitions) {
		send(p.t, producer, &kgo.Record{Topic: outputTopic, Partition: partition})
	}
	readAll := func(level kgo.IsolationLevel, visit func(*kgo.Record)) (records int64) {
		left := proofPartitions
		consume(p.t, p.connect(kgo.ConsumeTopics(outputTopic), kgo.FetchIsolationLevel(level)), func(r *kgo.Record) bool {
			if r.Key == nil {
				left--
			} else {
				records++
				visit(r)
			}
			return left == 0
		})
		return records
	}
	seen := newTally()
	committed := readAll(kgo.ReadCommitted(), func(r *kgo.Record) { require.NoError(p.t, seen.add(r)) })
	require.Len(p.t, seen.last, c.keys)
	for key, last := range seen.last {
		require.Equal(p.t, c.rounds.Load(), last, key)
	}
	aborted := readAll(kgo.ReadUncommitted(), func(*kgo.Record) {}) - committed
	require.Positive(p.t, aborted, "the faults have aborted nothing")
	p.logf("%d records are committed, each once, and %d are aborted", committed, aborted)
}
