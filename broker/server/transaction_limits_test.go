//go:build !skiplong

package server_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestAnswersFreeTheLimitsOnUnansweredTransactions(t *testing.T) {
	for setting, room := range map[string]int{"transaction_inflight": 256 << 20, "transaction_inflight_broker": 100 << 10} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			server.LeaveRoomForTransactions(b.Server, int64(room))
			p := connect(t, b)
			p.open("t", 0)
			held, release := context.WithCancel(t.Context())
			defer release()
			b.Broker.BeforeRelay(func(context.Context, txn.Target, *txn.Delivery) { <-held.Done() })
			part := wholeTransaction(t, txn.Input{}, "t")
			fitting := min(room, 32<<20) / (len(part.Data) + 16<<10)
			for range fitting {
				p.send(protocol.OpTransact, 0, 0, 0, "t", part)
			}
			require.Equal(t, setting, p.refused(p.call(protocol.OpTransact, 0, 0, "t", part)).Setting)
			release()
			for range fitting {
				p.must(p.frame())
			}
			p.must(p.call(protocol.OpTransact, 0, 0, "t", part))
		})
	}
}

func TestReadersLeaveRoomForTheTransactionsOfPublishers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		s.as("root").create("t")
		s.user("reader", access.RoleConsumer)
		s.user("publisher", access.RoleProducer)
		server.LeaveRoomForTransactions(s.Server, 1<<20)
		reader, publisher := s.as("reader"), s.as("publisher")
		ack := wholeTransaction(t, txn.Input{Name: "g", Acks: []protocol.SettleItem{{Lease: 1, Records: 1}}})
		require.Equal(t, "transaction_inflight_broker", reader.refused(reader.call(protocol.OpTransact, 0, 0, "t", ack)).Setting)
		publisher.must(publisher.call(protocol.OpTransact, 0, 0, "t", wholeTransaction(t, txn.Input{}, "t")))
	})
}
