package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"
)

// paced sends at the workload's rate, and measures from when each message was due until a consumer has it. A server
// that blocks the producer therefore also delays the messages that were not sent yet.
//
// The topic stays for the whole row, because deleting a large one stalls the disk in the next turn.
var paced = &load{connect: (*contender).connectPaced, turn: (*contender).pace, latency: true}

// bursting has the consumers of paced, and sends as fast as they receive.
var bursting = &load{connect: (*contender).connectPaced, turn: (*contender).burst}

// settleShare is the part of a turn's length for which the disk may finish earlier work before the turn.
const settleShare = 0.05

// arrivals collects the delays of messages whose values begin with their due time.
type arrivals struct {
	epoch    time.Time
	complete chan struct{} // receives when the expected messages have arrived
	ended    chan struct{} // closed when the consumer has ended, with err
	err      error

	mu       sync.Mutex
	expected int
	delays   []time.Duration
}

func (a *arrivals) stamp(value []byte, due time.Time) []byte {
	stamped := slices.Clone(value) // a client may keep it until the acknowledgement
	binary.BigEndian.PutUint64(stamped, uint64(due.Sub(a.epoch)))
	return stamped
}

func (a *arrivals) expect(n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.expected = n
	a.delays = slices.Grow(a.delays[:0], n)
}

// expectInAll names the number of messages afterwards, for a producer that began with expect(0).
func (a *arrivals) expectInAll(n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.expected = n
	if len(a.delays) == n {
		a.complete <- struct{}{}
	}
}

func (a *arrivals) see(value []byte) {
	due := time.Duration(binary.BigEndian.Uint64(value))
	a.mu.Lock()
	defer a.mu.Unlock()
	a.delays = append(a.delays, time.Since(a.epoch)-due)
	if len(a.delays) == a.expected {
		a.complete <- struct{}{}
	}
}

// await waits for a signal, unless the consumer ends first.
func (a *arrivals) await(ctx context.Context, signal <-chan struct{}) error {
	select {
	case <-signal:
		return nil
	case <-a.ended:
		return errors.Join(errors.New("the consumer has ended"), a.err)
	case <-ctx.Done():
		return fmt.Errorf("waiting for the consumer: %w", ctx.Err())
	}
}

// audience is the consumers of a topic, each of which gets every message. They have the same epoch.
type audience []*arrivals

func (all audience) expect(n int) {
	for _, a := range all {
		a.expect(n)
	}
}

func (all audience) await(ctx context.Context) error {
	for _, a := range all {
		if err := a.await(ctx, a.complete); err != nil {
			return err
		}
	}
	return nil
}

func (all audience) latency() Latency {
	var delays []time.Duration
	for _, a := range all {
		a.mu.Lock()
		delays = append(delays, a.delays...)
		a.mu.Unlock()
	}
	slices.Sort(delays)
	perMille := func(n int) time.Duration { return delays[(len(delays)-1)*n/1000] }
	return Latency{P50: perMille(500), P99: perMille(990), P999: perMille(999), Max: perMille(1000)}
}

// connectPaced connects the producers, and then one consumer after another.
func (c *contender) connectPaced(ctx context.Context) error {
	if err := c.connectProducers(ctx); err != nil {
		return err
	}
	epoch := time.Now()
	for range max(1, c.readers) {
		if err := c.addReader(ctx, epoch); err != nil {
			return err
		}
	}
	return nil
}

// addReader starts a consumer that runs until the topic is closed, and waits until it has read the stored messages.
func (c *contender) addReader(ctx context.Context, epoch time.Time) error {
	a := &arrivals{epoch: epoch, complete: make(chan struct{}, 1), ended: make(chan struct{})}
	a.expect(c.sent())
	c.audience = append(c.audience, a)
	reading, stop := context.WithCancel(context.WithoutCancel(ctx))
	topic := c.topic
	go func() {
		defer close(a.ended)
		a.err = c.driver.read(reading, topic, math.MaxInt, a.see)
	}()
	c.onClose(func(context.Context) error {
		stop()
		<-a.ended
		return nil
	})
	if d, ok := c.driver.(unstored); ok {
		return a.await(ctx, d.subscribed())
	}
	return a.await(ctx, a.complete)
}

// burst sends each batch when every consumer has the one before. It counts deliveries.
func (c *contender) burst(ctx context.Context) (t Turn, err error) {
	t.Load, err = c.timed(func() (deliveries int, err error) {
		err = c.repeat(time.Now(), func() error {
			c.audience.expect(c.batch)
			c.send(ctx, 0, c.batch)
			if err := c.producers[0].flush(ctx); err != nil {
				return err
			}
			deliveries += c.batch * len(c.audience)
			return c.audience.await(ctx)
		})
		return deliveries, err
	})
	return t, err
}

// sendWhenDue sleeps until message i of a turn is due, and sends it.
func (c *contender) sendWhenDue(ctx context.Context, began time.Time, i int) {
	due := began.Add(time.Duration(i) * time.Second / time.Duration(c.rate))
	time.Sleep(time.Until(due))
	key, value := c.nextMessage(0)
	c.producers[0].send(ctx, key, c.audience[0].stamp(value, due))
}

func (c *contender) pace(ctx context.Context) (t Turn, err error) {
	n := max(1, int(float64(c.rate)*c.window.Seconds()))
	c.audience.expect(n)
	time.Sleep(time.Duration(settleShare * float64(c.window)))
	stop := func() error { return nil }
	if c.beside != nil {
		if stop, err = c.beside(c, ctx); err != nil {
			return t, err
		}
	}
	t.Load, err = c.timed(func() (int, error) { return n * len(c.audience), c.sendPaced(ctx, n) })
	if err := errors.Join(err, stop()); err != nil {
		return t, err
	}
	t.Latency = c.audience.latency()
	return t, nil
}

// sendPaced returns when n messages are acknowledged and have arrived.
func (c *contender) sendPaced(ctx context.Context, n int) error {
	p, began := c.producers[0], time.Now()
	for i := 0; i < n && ctx.Err() == nil; i++ {
		c.sendWhenDue(ctx, began, i)
	}
	if err := p.flush(ctx); err != nil {
		return err
	}
	return c.audience.await(ctx)
}
