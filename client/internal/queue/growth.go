package queue

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

// grow subscribes to partitions that were added to the topic. It uses the current connection, so existing deliveries
// are kept.
func (c *consumer) grow() {
	if c.cfg.One || c.conn == nil || c.fan.Leaving() || c.fan.Misrouted() {
		return
	}
	n := c.growth.Partitions(c.conn, c.cfg.Topic, c.now())
	if n <= len(c.parts) {
		return
	}
	if err := c.addPartitions(uint32(n)); err != nil && c.conn != nil {
		c.dropAndWait(fmt.Errorf("new partitions of %s: %w", c.cfg.Topic, err)) // the next connection subscribes to them
	}
}

// addPartitions subscribes to the partitions after the last known one, up to n. They join c.parts, and get credit, only
// after the broker has accepted all of them.
func (c *consumer) addPartitions(n uint32) error {
	ctx, cancel := context.WithTimeout(c.life, c.peer.RequestTimeout)
	defer cancel()
	var more []*queuePart
	var calls []*wire.Call
	for number := uint32(len(c.parts)); number < n; number++ {
		more = append(more, &queuePart{number: number})
		calls = append(calls, c.startOpen(c.fan.Conn(number), number))
	}
	for i, p := range more {
		if !c.await(ctx, calls[i]) {
			c.end()
			return nil
		}
		reply, err := calls[i].AwaitOpened(ctx)
		if err != nil {
			return err
		}
		p.handle = reply.Handle
	}
	for i, p := range more {
		if c.conn == nil {
			return nil
		}
		calls[i] = c.startSubscribe(p)
	}
	for i, p := range more {
		if !c.await(ctx, calls[i]) {
			c.end()
			return nil
		}
		if err := c.awaitSubscribed(ctx, p, calls[i]); err != nil {
			return err
		}
	}
	c.mu.Lock()
	c.parts = append(c.parts, more...)
	for _, p := range c.parts {
		p.window = c.share()
	}
	c.requireStatuses()
	c.mu.Unlock()
	c.refill()
	c.fan.Watch(c.numbers())
	return nil
}

// share returns the limit on unsettled messages per partition if the broker has no pools. The caller holds mu.
func (c *consumer) share() int64 { return int64((c.limit + len(c.parts) - 1) / len(c.parts)) }

// await waits for the response to k, or until ctx or the connection ends. It processes deliveries meanwhile, because
// more of them may precede the response than the inbox holds. It returns false if the consumer has failed.
func (c *consumer) await(ctx context.Context, k *wire.Call) bool {
	for c.conn != nil {
		select {
		case <-k.Done():
			return true
		case <-ctx.Done():
			return true
		case <-c.inbox.Wake:
			if _, err := c.receive(); err != nil {
				c.fail(err)
				return false
			}
		}
	}
	return true
}
