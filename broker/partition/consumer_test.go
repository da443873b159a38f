package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

func TestALeaseOutlastsItsConnectionOnlyBriefly(t *testing.T) {
	for name, c := range map[string]struct {
		leave func(w *testWorker)
		kept  bool
	}{
		"closed":    {func(w *testWorker) { w.Close() }, false},
		"suspended": {func(w *testWorker) { w.Suspend() }, true},
		"resting":   {func(w *testWorker) { w.Rest() }, true},
		"reconnected": {func(w *testWorker) {
			w.Close()
			require.EqualValues(w.r, 1, w.r.join(1, ConsumerOptions{}).reply.Resumed)
		}, true},
		"reconnected before it closed": {func(w *testWorker) {
			w.r.join(1, ConsumerOptions{})
			w.Close()
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			withRunning(t, func(r *running) {
				r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
				r.publish("a")
				w := r.join(1, ConsumerOptions{})
				w.take()
				c.leave(w)
				r.pass(2 * time.Duration(LeaveGrace))
				require.Equal(r, c.kept, r.firstJobState() == protocol.StateLeased)
			})
		})
	}
}

func TestDamagedMessagesAreBuriedAndTheRestOfTheirGrantsKeepTheirAttempt(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.publish("damaged", "intact")
		w := r.join(1, ConsumerOptions{})
		grants := []protocol.Grant{w.take(), w.take()}
		require.ErrorIs(r, w.Undeliverable(grants, protocol.NoSpace), protocol.NoSpace)
		require.Equal(r, protocol.StateLeased, r.firstJobState())
		require.NoError(r, w.Undeliverable(grants, &storage.CorruptError{From: 0, To: 1}))
		interrupt(r)
		require.Equal(r, protocol.StateDead, r.firstJobState())
		again := r.join(1, ConsumerOptions{}).take()
		require.EqualValues(r, 1, again.Base)
		require.EqualValues(r, 1, again.Attempt)
	})
}

func TestRemovingAQueueEndsItsConsumers(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		w := r.join(1, ConsumerOptions{})
		w.idle()
		_, err := r.p.ApplySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionRemoved, Generation: 1, Spec: protocol.SubscriptionSpec{Name: "q"}})
		require.NoError(r, err)
		require.Positive(r, w.woken.Load())
		_, _, err = w.Lease(1, nil)
		require.ErrorIs(r, err, protocol.UnknownSubscription)
		_, err = w.Settle(nil, new(protocol.SettleReply))
		require.ErrorIs(r, err, protocol.UnknownSubscription)

		interrupt(r)
		live, removed, newest := r.p.Subscriptions()
		require.Empty(r, live)
		require.Equal(r, []uint32{1}, removed)
		require.EqualValues(r, 1, newest)
	})
}

func TestSettingTheClockDoesNotEndALease(t *testing.T) {
	withRunning(t, func(r *running) {
		r.addShortQueue()
		r.join(1, ConsumerOptions{}).take()
		r.clockStep.Store(int64(time.Hour))
		r.pass(500 * time.Millisecond)
		require.Equal(r, protocol.StateLeased, r.firstJobState())
		r.pass(time.Second)
		require.NotEqual(r, protocol.StateLeased, r.firstJobState())
	})
}
