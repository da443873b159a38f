package manage

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file asks a broker what its open transactions hold back, for the command line and the HTTP API.

// PinnedByTransactions returns the jobs of a queue that wait behind open transactions. They are the same for all queues of a topic.
func PinnedByTransactions(ctx context.Context, cl rpc.Asker, topic, queue string) (activity.Held, error) {
	var q activity.Queue
	err := cl.Ask(ctx, protocol.OpSubscriptionActivity, topic, &protocol.SubscriptionName{Name: queue}, &q)
	return q.Held(), unlessDenied(err)
}

// TransactionDoubts returns the transactions that only an operator can end.
func TransactionDoubts(ctx context.Context, cl rpc.Asker) ([]activity.Doubt, error) {
	var o activity.Overview
	err := cl.Ask(ctx, protocol.OpOverview, "", nil, &o)
	return o.Doubts, unlessDenied(err)
}

// unlessDenied returns nil for a denial, so that a user without the right gets the rest of a listing.
func unlessDenied(err error) error {
	if errors.Is(err, protocol.Denied) {
		return nil
	}
	return err
}

// partitionsAskedAtOnce bounds the requests in flight of ListTransactions.
const partitionsAskedAtOnce = 16

// TransactionPartition is the open transactions of a partition, ordered by their first messages.
type TransactionPartition struct {
	Number uint32
	Open   []Transaction
	Err    error // why they are unknown
}

// Transaction is a transaction that is open in a partition.
type Transaction struct {
	txn.ProducerState
	InDoubt bool // its end was lost, so only an operator can end it
}

// Blocking returns the transaction at whose first message readers wait, if there is one.
func (p *TransactionPartition) Blocking() (t Transaction, found bool) {
	if len(p.Open) == 0 {
		return t, false
	}
	return p.Open[0], p.Open[0].First != txn.NoMessage
}

// ListTransactions asks the partitions that view does not skip, or only the chosen one. They succeed or fail separately.
func ListTransactions(ctx context.Context, cl *client.Client, view *Availability, topic string, chosen *uint32) ([]TransactionPartition, error) {
	numbers, err := view.Available(ctx, cl, topic, chosen)
	if err != nil {
		return nil, err
	}
	list := make([]TransactionPartition, len(numbers))
	doubts := sync.OnceValues(func() ([]activity.Doubt, error) { return TransactionDoubts(ctx, raw.Of(cl)) })
	concurrent.Range(len(list), partitionsAskedAtOnce, func(i int) {
		p := &list[i]
		p.Number = numbers[i]
		var states []txn.ProducerState
		states, p.Err = txn.OpenIn(ctx, raw.Of(cl), txn.Partition{Topic: topic, Number: p.Number})
		for _, s := range states {
			known, err := doubts()
			p.Err = cmp.Or(p.Err, err)
			p.Open = append(p.Open, Transaction{s, inDoubt(known, topic, s.Producer)})
		}
	})
	return list, nil
}

// inDoubt reports whether the open transaction of producer p has lost its end: its epoch is marked so, or the broker's
// overview lists it.
func inDoubt(doubts []activity.Doubt, topic string, p txn.Producer) bool {
	id := activity.ProducerText(p.ID)
	return txnstate.InDoubt(p.Epoch) || slices.ContainsFunc(doubts, func(d activity.Doubt) bool {
		return d.Topic == topic && d.ProducerID == id && d.Epoch == uint32(p.Epoch)
	})
}
