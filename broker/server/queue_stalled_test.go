package server_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// TestQueueStalledConnectionDoesNotKeepItsTurn: of two consumers that wait, the first one is
// on a connection whose socket is full. It is woken and cannot act; the other one gets what comes.
func TestQueueStalledConnectionDoesNotKeepItsTurn(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		big := p.open("big", 0).Handle
		p.load(big, 1<<20)
		stuck := tiny(t, b)
		stuck.queueSubscribe(stuck.open("t", 0).Handle, 1, "q", 10)
		synctest.Wait()
		require.EqualValues(t, 1, partition(t, b, "t", 0).PartLog().Waiters())
		stuck.subscribe(stuck.open("big", 0).Handle, 2, protocol.Subscribe{From: protocol.Start, Credit: 1 << 40}) // and never reads
		synctest.Wait()
		c := connect(t, b)
		c.queueSubscribeAs(c.open("t", 0).Handle, protocol.QueueSubscribe{Subscription: 1, Consumer: 77, Holder: "worker", Credit: 10,
			Spec: protocol.SubscriptionSpec{Name: "q", From: protocol.Start, DeadLetter: protocol.NoDeadLetter}})
		for range 2 { // the first one may wake the consumer that is stuck
			p.publish(h, protocol.LevelTopic, "message")
		}
		got := c.handout()
		require.Positive(t, got.count())
	})
}
