package partition

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func TestOnlyCancellingChangesALeasedJob(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q", DeadLetter: "letters"})
		r.publish("leased", "ready")
		r.join(1, ConsumerOptions{}).take()
		for _, op := range []protocol.Opcode{protocol.OpMessageRetry, protocol.OpMessageDead, protocol.OpMessagePurge} {
			require.Equal(r, []jobwire.Item{{State: protocol.StateLeased}}, r.act(op, "q", 0), op)
		}
		require.Equal(r, []jobwire.Item{{State: protocol.StateLeased, Done: true}}, r.act(protocol.OpMessageCancel, "q", 0))
		require.Equal(r, []jobwire.Item{{State: protocol.StateReady, Done: true}}, r.act(protocol.OpMessagePurge, "q", 1))
		r.requireDurable()
		require.EqualValues(r, 1, r.p.rt.Counts.Cancelled.Load())
		require.EqualValues(r, 1, r.p.rt.Counts.Purged.Load())
		interrupt(r)
		require.Empty(r, r.unsettled("q"))
		cancelled := r.lookUp(0, atOffset(0))
		require.Equal(r, protocol.StateCancelled, cancelled.State)
		require.Equal(r, "cancelled by admin", cancelled.Error)
	})
}

func TestRetryingAJobEndsItsBackoffAndWakesAWorker(t *testing.T) {
	withRunning(t, func(r *running) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.publish("a")
		w := r.join(1, ConsumerOptions{})
		w.finish(protocol.SettleNack, "failed")
		w.idle()
		require.Equal(r, []jobwire.Item{{State: protocol.StateRetrying, Done: true}}, r.act(protocol.OpMessageRetry, "q", 0))
		r.pass(time.Second)
		require.Positive(r, w.woken.Load())
		require.EqualValues(r, 2, w.take().Attempt)
	})
}

func TestTheLastErrorOfAJobIsReportedAndGoesIntoItsLetter(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q", DeadLetter: "letters"})
		r.publish("a", "b", "c")
		w := r.join(1, ConsumerOptions{})
		w.finish(protocol.SettleNack, "first error")
		w.finish(protocol.SettleNack, "second error")
		interrupt(r)
		require.Equal(r, "second error", r.lookUp(0, atOffset(1)).Error)
		report, err := r.p.jobs.Inspect(r.Context(), &jobwire.Selection{Name: "q", Offsets: []uint64{1, 2}})
		require.NoError(r, err)
		require.Equal(r, []jobwire.Item{{State: protocol.StateRetrying, Error: "second error"}, {State: protocol.StateReady}}, report.Items)

		r.act(protocol.OpMessageDead, "q", 0)
		letter, err := r.peer.p.log.ReadFrame(r.peer.p.log.Written().Index, nil)
		require.NoError(r, err)
		require.Contains(r, string(letter), "moved by admin: first error")
		require.Equal(r, []int{1, 2}, r.unsettled("q"))
	})
}

func TestAnActionThatCannotApplyIsRefused(t *testing.T) {
	withRunning(t, func(r *running) {
		act := func(op protocol.Opcode, queue string) error {
			_, err := r.peer.p.Act(r.Context(), op, &jobwire.Selection{Name: queue, Offsets: []uint64{0}}, "")
			return err
		}
		r.peer.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		p := r.openTransaction("id")
		require.Error(r, act(protocol.OpMessagePurge, "q"), "its transaction is open")
		require.NoError(r, r.endTransaction("id", p, true))
		require.ErrorIs(r, act(protocol.OpMessageDead, "q"), protocol.BadRequest)
		require.ErrorIs(r, act(protocol.OpMessagePurge, "other"), protocol.UnknownSubscription)
		require.Equal(r, []int{0}, r.peer.unsettled("q"))
	})
}

func TestAPurgeCancelsDelayedMessagesOnlyIfAsked(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		for _, delayed := range []bool{false, true} {
			r.publish("a", "b")
			r.delayWithIDs(time.Minute, fmt.Sprint(delayed))
			before := r.end()
			unsettled := len(r.unsettled("q"))
			done, err := r.p.Purge(r.Context(), "q", delayed)
			require.NoError(r, err)
			require.EqualValues(r, unsettled, done.Messages)
			require.NoError(r, r.p.partLog.WaitDurable(r.Context(), done.Index))
			interrupt(r)
			require.Empty(r, r.unsettled("q"))
			r.pass(2 * time.Minute)
			require.Equal(r, delayed, r.end() == before)
		}
	})
}
