package txncommit

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestTransactionsWaitWhilePendingOnesOverdrawTheBudget(t *testing.T) {
	const limit = 100 << 10
	log := &partlog.Log{Scope: env.Scope{Memory: budget.New(limit).Open(1, "t")}}
	s := &Service{log: log, relays: NewRelays()}
	x, output := s.NewState(), txn.Output{Frames: make([]byte, limit)}
	request := &txn.Request{Outputs: []txn.Output{output}}
	serial, err := x.Admit(request, 0)
	require.NoError(t, err, "one always fits")
	x.RelayQueue.Add(&txn.Record{Serial: serial, Outputs: request.Outputs}, 0)
	x.updateGauges(false)

	_, err = x.Admit(request, 0)
	require.ErrorIs(t, err, protocol.Throttled)
	x.finish(output.Target, x.RelayQueue.Next(output.Target))
	x.updateGauges(false)
	_, err = x.Admit(request, 0)
	require.NoError(t, err)
}
