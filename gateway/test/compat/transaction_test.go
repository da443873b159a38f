//go:build compat

package compat_test

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// transactor has a transaction open through one gateway at all times. Its ID is also its topic and its readers' group.
type transactor struct {
	clients
	id      string
	sender  *kgo.Client
	pending string // the value in the open transaction
}

func (c clients) startTransactions(id string) *transactor {
	_, err := kadm.NewClient(c.producer).CreateTopic(c.t.Context(), 1, -1, nil, id)
	require.NoError(c.t, err)
	x := &transactor{clients: c, id: id, sender: c.kafka(kgo.TransactionalID(id), kgo.TransactionTimeout(15*time.Minute))}
	c.t.Cleanup(x.sender.Close)
	x.begin()
	return x
}

// begin opens a transaction with a batch that is large enough to be stored unchanged.
func (x *transactor) begin() {
	ctx, cancel := context.WithTimeout(x.t.Context(), system.Patience)
	defer cancel()
	x.pending = ""
	for len(x.pending) < 5000 {
		x.pending += rand.Text()
	}
	require.NoError(x.t, x.sender.BeginTransaction())
	require.NoError(x.t, x.sender.ProduceSync(ctx, &kgo.Record{Topic: x.id, Value: []byte(x.pending)}).FirstErr())
}

func (x *transactor) end(outcome kgo.TransactionEndTry) {
	ctx, cancel := context.WithTimeout(x.t.Context(), system.Patience)
	defer cancel()
	require.NoError(x.t, x.sender.EndTransaction(ctx, outcome))
}

// step commits the open transaction, aborts another, and opens a third. A reader must get only the first.
func (x *transactor) step(reader clients) {
	committed := x.pending
	x.end(kgo.TryCommit)
	x.begin()
	x.end(kgo.TryAbort)
	x.begin()
	reader.consume(x.id, []string{committed}, kgo.ConsumeTopics(x.id), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
}
