package queue

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// noteRecreated finds out whether the topic was deleted and created again while the consumer had no connection. If so,
// the consumer gives up its partitions and leases: the new topic issues the same lease ids and offsets, so settling an
// old delivery could settle a message that nobody has seen.
//
// Errors: those of wire.Identity.Changed.
func (c *consumer) noteRecreated(ctx context.Context) (changed bool, err error) {
	if changed, err = c.connSet.Changed(ctx, &c.topic); !changed {
		return false, err
	}
	c.recreated = true // the next subscription begins at the start of the new topic
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range c.parts {
		p.deleted = true
		for p.pending.Len() > 0 {
			c.discard(c.popPending(p))
		}
	}
	c.parts = nil
	for i := len(c.leases) - 1; i >= 0; i-- { // backwards, because lose may remove the lease
		c.lose(c.leases[i], c.errDeleted())
	}
	return true, nil
}

// discard fails a settle for a deleted topic without sending it. The caller holds mu.
func (c *consumer) discard(s *settle) {
	c.resolve(c.complete(nil, s, s.failure(c.errDeleted())))
	concurrent.Wake(c.wake)
}

func (c *consumer) errDeleted() error {
	return &protocol.Error{Code: protocol.LeaseLost, Detail: fmt.Sprintf("topic %s was deleted and created again", c.cfg.Topic)}
}
