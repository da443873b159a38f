package server_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestARunThatAForwardingNodeRefusesIsInTheDiagnosis(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := joinNode(t, startLed(t, 1).Nodes[0])
		handle := p.open("t", 0).Handle
		p.queueSubscribe(handle, 1, "q", 1)
		p.write(run(protocol.LevelQuorum+1, handle, 1, batch("a")))
		_, refused := p.ack(handle)
		require.NotNil(t, refused)
		testenv.Sleep(activity.Interval * 6 / 5)
		reply := p.must(p.call(protocol.OpSubscriptionActivity, 0, 0, "t", &protocol.SubscriptionName{Name: "q"}))
		require.Contains(t, string(reply), "refused, last with BAD_REQUEST")
	})
}

func TestATransactionThatIsRefusedUnreadIsInTheDiagnosisOnlyForAWorker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		root.create("t")
		root.queueSubscribe(root.open("t", 0).Handle, 1, "q", 1)
		diagnosis := func() string {
			return string(root.must(root.call(protocol.OpSubscriptionActivity, 0, 0, "t", &protocol.SubscriptionName{Name: "q"})))
		}
		part := wholeTransaction(t, txn.Input{Name: "q", Acks: []protocol.SettleItem{{Lease: 1, Records: 1}}}, "t")
		part.Total = txn.MaxFlowBytes + 1

		reader := s.withToken("reader", []access.Rule{on(access.ResourceTopic, "t", protocol.RightRead)})
		h, _ := reader.call(protocol.OpTransact, 0, 0, "t", part)
		require.Equal(t, protocol.TooLarge, h.Status())
		require.NotContains(t, diagnosis(), "refused 0 seconds ago")
		root.call(protocol.OpTransact, 0, 0, "t", part)
		require.Contains(t, diagnosis(), "refused 0 seconds ago with TOO_LARGE")
	})
}
