package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

func poolSubscription(id uint32, consumer uint64, s ...protocol.Setting) *protocol.PoolSubscribe {
	return &protocol.PoolSubscribe{QueueSubscribe: protocol.QueueSubscribe{Subscription: id, Consumer: consumer,
		Spec: protocol.SubscriptionSpec{Name: "q", From: protocol.Start, Settings: s}}}
}

// joinPool subscribes, and returns the correlation of the request and how many messages the consumer holds.
func (p *peer) joinPool(m *protocol.PoolSubscribe) (correlation uint64, held uint32) {
	correlation = p.send(protocol.OpPoolSubscribe, 0, 0, p.open("t", 0).Handle, "", m)
	var reply protocol.QueueSubscribeReply
	require.NoError(p.t, reply.Decode(p.must(p.response(protocol.OpPoolSubscribe, correlation))))
	return correlation, reply.Resumed
}

func (p *peer) poolCredit(id, n, flags uint32) {
	var h protocol.Header
	h.PutCredit(id, n)
	h.SetCreditFlags(flags)
	p.write(h[:])
}

// requireStatus reads a status with so many messages of the normal lane.
func (p *peer) requireStatus(flags uint8, normal uint32) {
	p.t.Helper()
	h, payload := p.frame()
	require.Equal(p.t, protocol.MagicDeliver, h.Magic())
	require.Equal(p.t, protocol.DeliverStatus, h.DeliverFlags())
	var m protocol.PoolStatus
	require.NoError(p.t, m.Decode(payload))
	require.Equal(p.t, protocol.PoolStatus{Flags: flags, Ready: [protocol.Lanes]uint32{protocol.LaneNormal: normal}}, m)
}

func TestQueuePoolNotifiesOneConsumerAtATime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		var idle [4]*peer
		for i := range idle {
			idle[i] = connect(t, b)
			idle[i].joinPool(poolSubscription(1, uint64(i)+1))
			idle[i].poolCredit(1, 0, protocol.CreditWatch)
			idle[i].requireStatus(protocol.PoolAnswer, 0)
		}
		p.publish(h, protocol.LevelTopic, "job")
		idle[0].requireStatus(protocol.PoolTurn, 1)
		idle[1].quiet()
		idle[0].poolCredit(1, 0, protocol.CreditCancel)
		idle[1].requireStatus(protocol.PoolTurn, 1)
		idle[2].quiet()
		testenv.Sleep(50 * time.Millisecond)
		idle[2].requireStatus(protocol.PoolTurn, 1)
		idle[2].poolCredit(1, 5, protocol.CreditWatch)
		require.Len(t, idle[2].handout().grants, 1)
		idle[2].requireStatus(protocol.PoolAnswer, 0)
		testenv.Sleep(time.Second)
		idle[3].quiet()
	})
}

func TestQueuePoolSubscriptionReplacesOneOnAHalfOpenConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publish(h, protocol.LevelTopic, "started", "not started")
		old := connect(t, b)
		correlation, _ := old.joinPool(poolSubscription(1, 7))
		old.poolCredit(1, 2, protocol.CreditPrefetch)
		g := old.handout().grants[0]
		old.requireStatus(protocol.PoolAnswer, 0)
		old.poolCredit(1, 2, protocol.CreditPrefetch|protocol.CreditWait)
		old.quiet()

		m := poolSubscription(2, 7)
		m.Lease, m.Offset = g.Lease, 1
		_, held := p.joinPool(m)
		require.EqualValues(t, 1, held)
		require.ErrorIs(t, old.refused(old.response(protocol.OpPoolSubscribe, correlation)), protocol.Fenced)
		p.poolCredit(2, 2, 0)
		require.Equal(t, []protocol.Grant{{Lease: g.Lease + 1, Base: 1, Records: 1, Attempt: 1}}, p.handout().grants)
		p.requireStatus(protocol.PoolAnswer, 0)

		require.ErrorIs(t, old.refused(old.call(protocol.OpPoolSubscribe, 0, old.open("t", 0).Handle, "", poolSubscription(1, 7))), protocol.Fenced)
		require.Empty(t, p.settle(2, protocol.SettleItem{Verb: protocol.SettleAck, Lease: g.Lease, Records: 1}), "a late request gave nothing back")
	})
}

func TestQueuePoolConsumerAtItsLimitIsCountedAndNotifiedOfRoom(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		p.publish(h, protocol.LevelTopic, "a", "b")
		p.joinPool(poolSubscription(1, 7, protocol.Setting{ID: protocol.SettingConsumerInFlight, Value: 1}))
		p.poolCredit(1, 2, protocol.CreditWatch)
		d := p.handout()
		p.requireStatus(protocol.PoolAnswer, 0)
		p.poolCredit(1, 1, protocol.CreditWatch)
		p.requireStatus(protocol.PoolAnswer, 0)
		require.NotZero(t, stat(b, "queue_consumer_in_flight"))
		other := connect(t, b) // so that the answer and the status cannot cross
		other.queueSubscribeAs(other.open("t", 0).Handle, poolSubscription(1, 7).QueueSubscribe)
		require.Empty(t, other.settle(1, d.items(protocol.SettleAck)...))
		p.requireStatus(protocol.PoolTurn, 1)
	})
}

func TestQueuePoolMisuseIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, h := queueOn(t)
		m := poolSubscription(1, 7)
		m.Credit = 1
		require.ErrorIs(t, p.refused(p.call(protocol.OpPoolSubscribe, 0, h, "", m)), protocol.BadRequest)
		p.joinPool(poolSubscription(1, 7))
		p.poolCredit(1, 1, protocol.CreditWait)
		p.poolCredit(1, 1, protocol.CreditWait)
		goAway, _ := p.frame()
		require.Equal(t, protocol.BadFrame, goAway.GoAwayStatus())

		p = connect(t, b)
		p.queueSubscribeAs(p.open("t", 0).Handle, poolSubscription(1, 8).QueueSubscribe)
		p.poolCredit(1, 1, protocol.CreditWait)
		goAway, _ = p.frame()
		require.Equal(t, protocol.Unsupported, goAway.GoAwayStatus())
	})
}

func TestOnlyKeyBatchesTakeTheShareOfAWaitingConsumer(t *testing.T) {
	for flags, want := range map[uint16]int{0: 2, jobwire.FlagKeyBatches: 4} {
		testenv.Run(t, func(t *testing.T) {
			b, p, h := queueOn(t)
			idle := connect(t, b)
			idle.joinPool(poolSubscription(1, 1))
			idle.poolCredit(1, 0, protocol.CreditWatch)
			idle.requireStatus(protocol.PoolAnswer, 0)
			p.publish(h, protocol.LevelTopic, "a", "b", "c", "d")
			idle.requireStatus(protocol.PoolTurn, 4)

			greedy, m := connect(t, b), poolSubscription(1, 2)
			m.Flags = flags
			greedy.joinPool(m)
			greedy.poolCredit(1, 10, 0)
			require.EqualValues(t, want, greedy.handout().grants[0].Records)
		})
	}
}
