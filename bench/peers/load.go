package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// load is a kind of work. Its functions run on each side of a row.
type load struct {
	connect      func(*contender, context.Context) error // runs untimed, after a topic was created
	turn         func(*contender, context.Context) (Turn, error)
	waits        bool     // a producer waits for the acknowledgements after each step
	topicPerTurn bool     // for loads that write much
	latency      bool     // a turn measures latency at a given rate
	clients      launcher // if set, the clients are in a process that it starts
	fault        *fault   // if set, a turn measures a gap instead of a rate
}

var (
	streaming     = &load{connect: (*contender).connectProducers, turn: (*contender).writeAndRead, topicPerTurn: true}
	waiting       = &load{connect: (*contender).connectProducers, turn: (*contender).writeAndRead, waits: true}
	waitingInBulk = &load{connect: (*contender).connectProducers, turn: (*contender).writeAndRead, waits: true, topicPerTurn: true}
	echoing       = &load{connect: (*contender).connectProducers, turn: (*contender).echo}
	working       = &load{connect: (*contender).connectProducer, turn: (*contender).work}
)

// connectProducers has each producer write to nearly every partition, so that no turn pays for opening them.
func (c *contender) connectProducers(ctx context.Context) error {
	if err := c.addProducers(ctx, c.clients); err != nil {
		return err
	}
	connecting := make(chan struct{}, 4) // with more TLS handshakes at once, those of a cold JVM time out
	return concurrently(c.clients, func(i int) error {
		connecting <- struct{}{}
		defer func() { <-connecting }()
		c.send(ctx, i, 6*c.partitions)
		return c.producers[i].flush(ctx)
	})
}

func (c *contender) connectProducer(ctx context.Context) error { return c.addProducers(ctx, 1) }

// write runs the producers for a turn, and returns when all of their messages are acknowledged.
func (c *contender) write(ctx context.Context) (int, error) {
	before, began := c.sent(), time.Now()
	err := concurrently(c.clients, func(i int) error {
		p := c.producers[i]
		err := c.repeat(began, func() error {
			c.send(ctx, i, c.batch)
			if c.load.waits {
				return p.flush(ctx)
			}
			return p.failed.get()
		})
		return cmp.Or(err, p.flush(ctx))
	})
	n := c.sent() - before
	c.lastSize = int64(n * c.size * c.nodes)
	if c.lz4 || c.deflate {
		c.lastSize /= 4
	}
	return n, err
}

func (c *contender) writeAndRead(ctx context.Context) (t Turn, err error) {
	t.Load, err = c.timed(func() (int, error) { return c.write(ctx) })
	if err != nil || !c.readBack {
		return t, err
	}
	t.Read, err = c.timed(func() (int, error) { return c.readAgain(ctx, c.readAll) })
	if err != nil || c.nodes > 1 || c.roundTrip > 0 || c.load.waits { // other rows show the stored bytes
		return t, err
	}
	stored, err := c.server.stored(ctx, c.topic)
	t.Stored = float64(stored) / float64(c.sent())
	return t, err
}

// readAgain reads a turn's messages back, and repeats that for a third of a turn's length, because one pass over a
// small topic takes only milliseconds. It returns the number of messages read.
func (c *contender) readAgain(ctx context.Context, readAll func(context.Context) error) (n int, err error) {
	began := time.Now()
	for {
		n += c.sent()
		if err := readAll(ctx); err != nil || time.Since(began) >= c.window/3 {
			return n, err
		}
	}
}

// echo sends each message when the previous one is acknowledged and has reached a consumer.
func (c *contender) echo(ctx context.Context) (t Turn, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	var consumer sync.WaitGroup
	defer consumer.Wait()
	defer cancel(nil)
	arrived := make(chan struct{}, 1)
	consumer.Go(func() {
		cancel(c.driver.read(ctx, c.topic, math.MaxInt, func([]byte) {
			select {
			case arrived <- struct{}{}:
			case <-ctx.Done():
			}
		}))
	})
	receive := func() error {
		select {
		case <-arrived:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	earlier := c.sent()
	for range earlier {
		if err := receive(); err != nil {
			return t, err
		}
	}
	t.Load, err = c.timed(func() (int, error) {
		err := c.repeat(time.Now(), func() error {
			c.send(ctx, 0, 1)
			if err := c.producers[0].flush(ctx); err != nil {
				return err
			}
			return receive()
		})
		return c.sent() - earlier, err
	})
	return t, err
}

// backlogRate is the messages that a backlog has for each second of a turn.
const backlogRate = 600_000

// backlog returns the number of messages that wait before a turn.
func (c *contender) backlog() int { return max(1, int(backlogRate*c.window.Seconds())) }

// fill publishes until a backlog waits, and returns its size.
func (c *contender) fill(ctx context.Context) (int, error) {
	backlog := c.backlog()
	for missing := backlog - (c.sent() - c.handled); missing > 0; missing -= c.batch {
		c.send(ctx, 0, min(missing, c.batch))
		if err := c.producers[0].flush(ctx); err != nil {
			return 0, err
		}
	}
	return backlog, nil
}

// readAll reads the topic, and checks that it has the bytes that were sent.
func (c *contender) readAll(ctx context.Context) error {
	n, bytes := c.sent(), 0
	if err := c.driver.read(ctx, c.topic, n, func(value []byte) { bytes += len(value) }); err != nil {
		return err
	}
	if bytes != n*c.size {
		return fmt.Errorf("wrote %d bytes, but read %d", n*c.size, bytes)
	}
	return nil
}

// work refills the backlog, and runs workers until the turn is over or the backlog is gone.
func (c *contender) work(ctx context.Context) (t Turn, err error) {
	w, ok := c.driver.(worker)
	if !ok {
		return t, errors.New("this side has no queues")
	}
	backlog, err := c.fill(ctx)
	if err != nil {
		return t, err
	}
	t.Load, err = c.timed(func() (int, error) {
		running, stop := context.WithCancel(ctx)
		defer stop()
		var handled atomic.Int64
		err := w.work(running, c.topic, c.clients, func() {
			n := handled.Add(1)
			if n == 1 { // a turn always has a message, however long the workers take to connect
				time.AfterFunc(c.window, stop)
			}
			if n == int64(backlog) {
				stop()
			}
		})
		c.handled += int(handled.Load())
		return int(handled.Load()), cmp.Or(err, ctx.Err())
	})
	return t, err
}
