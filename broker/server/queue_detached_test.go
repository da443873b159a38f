package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestQueueDetachedLeasesOutliveTheirSubscription(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publishTexts(h, 2, 2, 10)
		m := protocol.QueueSubscribe{Subscription: 1, Flags: protocol.QueueDetached, Consumer: 7, Credit: 5, Spec: protocol.SubscriptionSpec{Name: "q"}}
		p.queueSubscribeAs(h, m)
		leased := p.handout()
		require.Equal(t, 2, leased.count())
		drained, _ := p.frame()
		require.Equal(t, protocol.DeliverEnd, drained.DeliverFlags())
		require.Zero(t, drained.RunBytes())
		p.must(p.call(protocol.OpUnsubscribe, 0, 0, "", &protocol.Unsubscribe{Subscription: 1}))
		p.must(p.call(protocol.OpClose, 0, h, "", nil))

		testenv.Sleep(8 * time.Second) // far beyond the grace of an ordinary consumer
		other := connect(t, b)
		m.Credit = 0
		require.Equal(t, uint32(2), other.queueSubscribeAs(other.open("t", 0).Handle, m).Resumed)
		require.Empty(t, other.settle(1, leased.items(protocol.SettleAck)...))
	})
}
