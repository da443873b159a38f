package partition

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/appender"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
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
		finishBackfill := func() {
			for more := true; more; {
				var err error
				more, err = p.stepBackfill()
				require.NoError(t, err)
			}
		}
		withQueue := func(use func(*queueState)) {
			q, err := p.openQueue(t.Context(), named("q"), asItIs).lock(p.openState)
			require.NoError(t, err)
			use(q)
			q.state.Unlock()
		}
		finishBackfill()
		dying := queue.Dying{Attempts: 1, Reason: "rejected: bad", Holder: "worker", FirstDelivery: 5, LastDelivery: 5, Mark: 7}
		withQueue(func(q *queueState) { q.machine.ResumeDying(dying, 1) })
		_, err := p.Rewind(t.Context(), "q", protocol.At(1), false, 0)
		require.NoError(t, err)
		withQueue(func(q *queueState) { require.NotNil(t, q.backfill) })

		require.NoError(t, p.Checkpoints().Save(true))
		require.NoError(t, p.Inspect().Rebuild())
		finishBackfill()
		withQueue(func(q *queueState) { require.Equal(t, []queue.Dying{dying}, q.machine.Dying(2, nil)) })
	})
}
