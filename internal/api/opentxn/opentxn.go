// Package opentxn asks a broker what its open transactions hold back, for the command line and the HTTP API.
package opentxn

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/txncall"
	"github.com/millrace-mq/millrace/protocol"
)

// Held returns the jobs of a queue that wait behind open transactions. They are the same for all queues of a topic.
func Held(ctx context.Context, cl txncall.Asker, topic, queue string) (activity.Held, error) {
	var q activity.Queue
	err := cl.Ask(ctx, protocol.OpSubscriptionActivity, topic, &protocol.SubscriptionName{Name: queue}, &q)
	return q.Held(), unlessOlderRelease(err)
}

// Doubts returns the transactions that only an operator can end.
func Doubts(ctx context.Context, cl txncall.Asker) ([]activity.Doubt, error) {
	var o activity.Overview
	err := cl.Ask(ctx, protocol.OpOverview, "", nil, &o)
	return o.Doubts, unlessOlderRelease(err)
}

// DoubtsIn returns a function that reports whether an open transaction of a topic is in doubt. That function asks the
// broker at most once, and is safe for concurrent use.
func DoubtsIn(ctx context.Context, cl txncall.Asker, topic string) func(txncall.Producer) (bool, error) {
	doubts := sync.OnceValues(func() ([]activity.Doubt, error) { return Doubts(ctx, cl) })
	return func(p txncall.Producer) (bool, error) {
		if txnstate.InDoubt(p.Epoch) {
			return true, nil
		}
		list, err := doubts()
		id := activity.ProducerText(p.ID)
		matches := func(d activity.Doubt) bool {
			return d.Topic == topic && d.ProducerID == id && d.Epoch == uint32(p.Epoch)
		}
		return slices.ContainsFunc(list, matches), err
	}
}

// unlessOlderRelease drops the refusal of an unknown opcode, which is DENIED with auth = on.
func unlessOlderRelease(err error) error {
	if errors.Is(err, protocol.Unsupported) || errors.Is(err, protocol.Denied) {
		return nil
	}
	return err
}
