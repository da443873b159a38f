package partition

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage"
)

func atOffset(offset uint64) jobwire.Selector { return jobwire.Selector{Offset: offset} }
func withID(id string) jobwire.Selector       { return jobwire.Selector{Offset: protocol.NoStop, ID: id} }

// lookUp finds a job of the queue q.
func (r *running) lookUp(search jobwire.Search, job jobwire.Selector) jobwire.Finding {
	found, err := r.p.jobs.LookUp(r.Context(), &jobwire.Lookups{Queue: jobwire.Queue{Name: "q"}, Search: search, Jobs: []jobwire.Selector{job}})
	require.NoError(r, err)
	return found[0]
}

func (r *running) publishWithIDs(ids ...string) {
	require.NoError(r, r.p.AppendOnce([]storage.Entry{batchWithIDs(r.T, protocol.Prelude{}, ids...)}, true, nil)[0].Err)
	synctest.Wait()
}

func (r *running) delayWithIDs(delay time.Duration, ids ...string) (ticket uint64) {
	e := batchWithIDs(r.T, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(r.now() + int64(delay))}, ids...)
	receipt := r.p.ScheduleOnce(&e, true)
	require.NoError(r, receipt.Err)
	synctest.Wait()
	return receipt.Index
}

var minuteIDWindow = protocol.Setting{ID: protocol.SettingIDWindow, Value: uint64(time.Minute.Milliseconds())}

func TestAnUnfinishedJobIsFoundAfterItsIDWasForgotten(t *testing.T) {
	withRunning(t, func(r *running) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.publishWithIDs("first", "finished", "ready")
		ticket := r.delayWithIDs(time.Hour, "delayed")
		w := r.join(1, ConsumerOptions{})
		w.finish(protocol.SettleNack, "failed")
		w.finish(protocol.SettleAck, "")
		r.pass(3 * time.Minute)

		require.Equal(r, protocol.UnknownJob, r.lookUp(0, withID("ready")).Code)
		require.EqualValues(r, 2, r.lookUp(jobwire.ForgottenIDs, withID("ready")).Offset)
		require.Equal(r, ticket, r.lookUp(jobwire.ForgottenIDs, withID("delayed")).Ticket)
		require.Equal(r, protocol.UnknownJob, r.lookUp(jobwire.ForgottenIDs, withID("finished")).Code)
	}, minuteIDWindow)
}

func TestAFinishedJobIsFoundByTheTimeInItsID(t *testing.T) {
	withRunning(t, func(r *running) {
		timedID := func(n int) string {
			return fmt.Sprintf("%012x7000%016x", time.Now().UnixMilli(), uint64(1<<63)+uint64(n))
		}
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		finished, delayed, unknown := timedID(1), timedID(2), timedID(3)
		r.publishWithIDs("other", finished)
		r.delayWithIDs(time.Minute, delayed)
		r.act(protocol.OpMessageCancel, "q", 1)
		r.pass(3 * time.Minute)

		require.Equal(r, protocol.UnknownJob, r.lookUp(0, withID(finished)).Code)
		require.Equal(r, protocol.StateCancelled, r.lookUp(jobwire.TimedIDs, withID(finished)).State)
		require.EqualValues(r, 2, r.lookUp(jobwire.TimedIDs, withID(delayed)).Offset)
		require.Equal(r, protocol.UnknownJob, r.lookUp(jobwire.TimedIDs, withID(unknown)).Code)
	}, minuteIDWindow)
}

func TestEachJobOfADelayedBatchHasItsOwnFate(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		cancel := func(ticket uint64, id string) (bool, error) {
			return r.p.delays.CancelOne(r.Context(), ticket, jobwire.HashID([]byte(id)))
		}
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		batch, single := r.delayWithIDs(time.Minute, "cancelled", "kept"), r.delayWithIDs(time.Minute, "single")
		for ticket, id := range map[uint64]string{batch: "cancelled", single: "single"} {
			done, err := cancel(ticket, id)
			require.NoError(r, err)
			require.True(r, done)
		}
		_, err := cancel(batch, "stranger")
		require.ErrorIs(r, err, protocol.UnknownJob)

		for _, kept := range []protocol.MessageState{protocol.StateDelayed, protocol.StateReady} {
			interrupt(r)
			require.Equal(r, kept, r.lookUp(0, withID("kept")).State)
			require.Equal(r, protocol.StateCancelled, r.lookUp(0, withID("cancelled")).State)
			require.Equal(r, protocol.StateCancelled, r.lookUp(0, withID("single")).State)
			require.Equal(r, protocol.UnknownJob, r.lookUp(0, jobwire.Selector{Offset: protocol.NoStop, Ticket: batch, ID: "stranger"}).Code)
			r.pass(2 * time.Minute)
		}
		require.Equal(r, 1, r.end())
		done, err := cancel(batch, "kept")
		require.NoError(r, err)
		require.False(r, done, "it has fired")
	}, protocol.Setting{ID: protocol.SettingIDWindow, Value: uint64(time.Hour.Milliseconds())})
}

func TestALookupReportsOnlyJobsOfItsQueue(t *testing.T) {
	withRunning(t, func(r *running) {
		r.peer.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		require.NoError(r, r.endTransaction("id", r.openTransaction("id"), false))
		for name, job := range map[string]jobwire.Lookup{
			"aborted":        {Name: "q"},
			"beyond the end": {Name: "q", Offset: 1},
			"not a ticket":   {Name: "q", Offset: protocol.NoStop, Ticket: 1},
		} {
			_, err := statusOfOne(r.Context(), r.peer.p, &job)
			require.ErrorIs(r, err, protocol.UnknownJob, name)
		}
		_, err := statusOfOne(r.Context(), r.peer.p, &jobwire.Lookup{Name: "other", Offset: protocol.NoStop, ID: "id"})
		require.ErrorIs(r, err, protocol.UnknownSubscription)
	})
}

func TestALookupNoticesThatAJobHasExpired(t *testing.T) {
	withRunning(t, func(r *running) {
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		expiring := batchOf(r.T, protocol.Prelude{Flags: protocol.FlagExpireAt, ExpireAt: uint64(r.now() + int64(time.Minute))})
		_, err := r.p.Append([]storage.Entry{expiring}, true)
		require.NoError(r, err)
		r.publish("lasts for the topic's TTL")
		for offset, left := range []time.Duration{time.Minute, 2 * time.Minute} {
			require.InDelta(r, left.Milliseconds(), r.lookUp(0, atOffset(uint64(offset))).ExpiryMillis, 1)
		}
		for offset, left := range []time.Duration{time.Minute, 2 * time.Minute} {
			r.pass(left + time.Second)
			require.Equal(r, protocol.StateExpired, r.lookUp(0, atOffset(uint64(offset))).State)
		}
	}, protocol.Setting{ID: protocol.SettingTTL, Value: uint64(2 * time.Minute.Milliseconds())})
}

// killJobs creates the queue q, with equal jobs that become dead letters in the peer. It returns the lease of those letters.
func (r *running) killJobs(count int) (*testWorker, protocol.Grant) {
	r.addQueue(1, protocol.SubscriptionSpec{Name: "q", DeadLetter: r.peer.topic.Name()})
	r.peer.addQueue(1, protocol.SubscriptionSpec{Name: settingrules.DeadLetterQueue})
	failing := r.join(1, ConsumerOptions{})
	for range count {
		r.publish("job")
		failing.finish(protocol.SettleDead, "failed")
	}
	w := r.peer.join(1, ConsumerOptions{})
	grants, _, err := w.Lease(count, nil)
	require.NoError(r, err)
	require.Len(r, grants, 1)
	return w, grants[0]
}

func TestALookupFollowsADeadJobToItsCopy(t *testing.T) {
	for key, want := range map[string]uint64{"job": 1, "another job": 0} {
		withRunning(t, func(r *running) {
			w, letter := r.killJobs(1)
			require.Equal(r, protocol.StateDead, r.lookUp(jobwire.Redrives, atOffset(0)).State)
			r.publish(key)
			require.True(r, w.try(protocol.SettleAck, letter, jobwire.ReasonRedriven+r.p.partLog.AddressOf(1)))
			require.Equal(r, want, r.lookUp(jobwire.Redrives, atOffset(0)).Offset)
			require.Equal(r, protocol.StateDead, r.lookUp(0, atOffset(0)).State)

			r.beginOutage(protocol.NoQuorum)
			require.Equal(r, protocol.NoQuorum, r.lookUp(jobwire.Redrives, atOffset(0)).Code)
			r.beginOutage(protocol.UnknownTopic)
			require.Equal(r, protocol.StateDead, r.lookUp(jobwire.Redrives, atOffset(0)).State)
		})
	}
}

func TestALookupFindsTheCopyOfATransactionUnlessItIsAmbiguous(t *testing.T) {
	for copies, want := range map[int]uint64{1: 2, 2: 0} {
		withRunning(t, func(r *running) {
			_, letter := r.killJobs(copies)
			r.publish("job") // has the same content, but was never redriven
			headers, err := protocol.Headers(nil).Append(jobwire.HeaderRedriven, []byte("1"))
			require.NoError(r, err)
			batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer}}
			for range copies {
				require.NoError(r, batch.Add([]byte("job"), []byte{0}, headers))
			}
			redrive := r.peer.forward(1, acking(settingrules.DeadLetterQueue, letter))
			redrive.Outputs[0].Frames = batch.Seal()

			r.peer.beginOutage(protocol.NoQuorum)
			require.NoError(r, r.peer.p.transactions.Transact(r.Context(), redrive, nil))
			require.Equal(r, protocol.NoQuorum, r.lookUp(jobwire.Redrives, atOffset(0)).Code, "the copy is on its way")
			r.peer.endOutage()
			found := r.lookUp(jobwire.Redrives, atOffset(0))
			require.Equal(r, protocol.OK, found.Code)
			require.Equal(r, want, found.Offset)
		})
	}
}

// statusOfOne looks up one job, and returns its failure as the error.
func statusOfOne(ctx context.Context, p *Core, job *jobwire.Lookup) (jobwire.Status, error) {
	selector := jobwire.Selector{Offset: job.Offset, Ticket: job.Ticket, ID: job.ID}
	found, err := p.jobs.LookUp(ctx, &jobwire.Lookups{Queue: jobwire.Queue{Name: job.Name}, Jobs: []jobwire.Selector{selector}})
	if err != nil {
		return jobwire.Status{}, err
	}
	if found[0].Code != protocol.OK {
		return jobwire.Status{}, found[0].Code
	}
	return found[0].Status, nil
}
