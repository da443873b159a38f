package server_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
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
