package partition

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// overtakenWriter calls meanwhile during its next barrier.
type overtakenWriter struct {
	clusterapi.Writer
	meanwhile func()
}

func (w *overtakenWriter) Barrier(context.Context) error {
	if meanwhile := w.meanwhile; meanwhile != nil {
		w.meanwhile = nil
		meanwhile()
	}
	return nil
}

func TestARewindDoesNotTakeABackfillForAnEmptyQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPartition(t)
		publishKeys(t, p, backfillStepBytes/2, "k")
		createQueue(t, p)
		_, err := p.stepBackfill()
		require.NoError(t, err)
		synctest.Wait()
		w := &overtakenWriter{Writer: appender.Standalone(p.log)}
		p.partLog.Lead(p.log, w, 0)
		t.Cleanup(func() { // a replicated partition leaves its log open
			p.Resign()
			require.NoError(t, p.log.Close())
		})
		w.meanwhile = func() {
			done, err := p.Rewind(t.Context(), "q", protocol.Start, false, 0)
			require.NoError(t, err)
			require.NotZero(t, done.Index)
		}
		_, err = p.Rewind(t.Context(), "q", protocol.Start, false, 0)
		require.True(t, rpc.QueueBackfilling.Matches(err), "got %v", err)
	})
}

func TestACheckpointDuringTheBackfillOfARewindKeepsAWaitingLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPartition(t)
		publishKeys(t, p, backfillStepBytes/2, "k", "l")
		createQueue(t, p)
		withQueue := func(use func(*queueState)) {
			q, err := p.openQueue(t.Context(), named("q"), asItIs).lock(p.openState)
			require.NoError(t, err)
			use(q)
			q.state.Unlock()
		}
		completeBackfills(t, p)
		dying := queue.Dying{Attempts: 1, Reason: "rejected: bad", Holder: "worker", FirstDelivery: 5, LastDelivery: 5, Mark: 7}
		withQueue(func(q *queueState) { q.machine.ResumeDying(dying, 1) })
		_, err := p.Rewind(t.Context(), "q", protocol.At(1), false, 0)
		require.NoError(t, err)
		withQueue(func(q *queueState) { require.NotNil(t, q.backfill) })

		require.NoError(t, p.Checkpoints().Save(true))
		require.NoError(t, p.Inspect().Rebuild())
		completeBackfills(t, p)
		withQueue(func(q *queueState) { require.Equal(t, []queue.Dying{dying}, q.machine.Dying(2, nil)) })
	})
}

// rewindPastFilter returns a partition whose queue q has 8 waiting jobs that do not match its filter, and has just been
// rewound to the second. The filter needs several steps for them.
func rewindPastFilter(t *testing.T) *Core {
	p := openPartition(t)
	createQueue(t, p)
	publishKeys(t, p, backfillStepBytes/2, "a", "b", "c", "d", "e", "f", "g", "h")
	p.QueueInfo(1, map[uint64]int{}) // the queue takes the messages
	change := protocol.SubscriptionRecord{Action: protocol.SubscriptionAltered, Generation: 1,
		Spec: protocol.SubscriptionSpec{Name: "q", DeadLetter: protocol.NoDeadLetter, Match: "type=a"}}
	change.Spec.Settings = change.Spec.Settings.WithPaused(true) // so that the filter leaves the jobs
	_, err := p.ApplySubscription(&change)
	require.NoError(t, err)
	done, err := p.Rewind(t.Context(), "q", protocol.At(1), false, 0)
	require.NoError(t, err)
	require.EqualValues(t, 8, done.Waiting)
	synctest.Wait()
	return p
}

func completeBackfills(t *testing.T, p *Core) {
	for more := true; more; {
		var err error
		more, err = p.stepBackfill()
		require.NoError(t, err)
	}
}

func TestFilteringTheBacklogCoversTheJobsThatAReplayHasNotReached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := rewindPastFilter(t)
		completeBackfills(t, p)
		done, err := p.FilterBacklog(t.Context(), "q", false)
		require.NoError(t, err)
		require.EqualValues(t, 8, done.Messages)
	})
}

func TestFilteringTheBacklogFailsIfARewindOvertakesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := rewindPastFilter(t)
		completeBackfills(t, p)
		b := backlogFilter{opened: p.openQueue(t.Context(), named("q"), asItIs), end: 8}
		_, err := b.step(t.Context())
		require.ErrorIs(t, err, protocol.Throttled)
	})
}

func TestOnlyPreviewsCountTheJobsThatAReplayHasNotReached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := rewindPastFilter(t)
		info, _ := p.QueueInfo(1, map[uint64]int{})
		require.Zero(t, info.Counts.Ready)
		require.Zero(t, info.Counts.Filtered())
		content, err := p.QueueContent(t.Context(), "q", false)
		require.NoError(t, err)
		require.Equal(t, settingrules.QueueContent{Unexamined: 8, Unreached: 8}, content)
		completeBackfills(t, p)
		second, err := p.Rewind(t.Context(), "q", protocol.Start, true, 0)
		require.NoError(t, err)
		require.EqualValues(t, 8, second.Waiting)
	})
}

func TestAPreviewCountsTheJobsThatABackfillHasNotReached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPartition(t)
		publishKeys(t, p, backfillStepBytes/2, "a", "b", "c", "d", "e", "f", "g", "h")
		createQueue(t, p)
		content, err := p.QueueContent(t.Context(), "q", true)
		require.NoError(t, err)
		require.Equal(t, settingrules.QueueContent{Ready: 8}, content)
	})
}
