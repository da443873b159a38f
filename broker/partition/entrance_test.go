package partition

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage"
)

// freshnesses says what each does. Nothing runs in the background in these tests, so only the request advances the queue.
var freshnesses = map[string]struct {
	need                                      freshness
	waitsForBackfill, findsMatch, recordsMiss bool
}{
	"asItIs":    {need: asItIs},
	"toCount":   {need: toCount, findsMatch: true, recordsMiss: true},
	"toDeliver": {need: toDeliver, waitsForBackfill: true, findsMatch: true},
	"toReport":  {need: toReport, waitsForBackfill: true, findsMatch: true, recordsMiss: true},
	"toChange":  {need: toChange(protocol.NoStop), waitsForBackfill: true, findsMatch: true, recordsMiss: true},
}

// countsAfterOpening returns what the state machine of the queue q has.
func countsAfterOpening(t *testing.T, p *Core, need freshness) (protocol.QueueCounts, error) {
	q, err := p.openQueue(t.Context(), named("q"), need).lock(p.openAvailable)
	if err != nil {
		return protocol.QueueCounts{}, err
	}
	defer q.state.Unlock()
	return q.machine.Counts(), nil
}

func TestOpeningAQueueWaitsForItsBackfillIfTheRequestNeedsThat(t *testing.T) {
	for name, c := range freshnesses {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := openPartition(t)
				publishKeys(t, p, backfillStepBytes/2, "k")
				createQueue(t, p)
				_, err := countsAfterOpening(t, p, c.need)
				if c.waitsForBackfill {
					require.ErrorIs(t, err, protocol.Throttled)
				} else {
					require.NoError(t, err)
				}

				_, err = p.stepBackfill()
				require.NoError(t, err)
				counts, err := countsAfterOpening(t, p, c.need)
				require.NoError(t, err)
				require.EqualValues(t, 1, counts.Ready)
			})
		})
	}
}

func TestOpeningAQueueRunsItsFilterAsFarAsTheRequestNeeds(t *testing.T) {
	for name, c := range freshnesses {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := openPartition(t)
				spec := protocol.SubscriptionSpec{Name: "q", DeadLetter: protocol.NoDeadLetter, Match: protocol.IDHeader + "=a"}
				_, err := p.ApplySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: 1, Spec: spec})
				require.NoError(t, err)
				publishAndOpen := func(id string) protocol.QueueCounts {
					_, err := p.Append([]storage.Entry{batchWithIDs(t, protocol.Prelude{}, id)}, true)
					require.NoError(t, err)
					synctest.Wait()
					counts, err := countsAfterOpening(t, p, c.need)
					require.NoError(t, err)
					return counts
				}
				require.Equal(t, c.findsMatch, publishAndOpen("a").Ready == 1)
				require.Equal(t, c.recordsMiss, publishAndOpen("b").Acked == 1)
			})
		})
	}
}

// deposableWriter confirms its leadership until deposed is set.
type deposableWriter struct {
	clusterapi.Writer
	deposed atomic.Bool
}

func (w *deposableWriter) Barrier(context.Context) error {
	if w.deposed.Load() {
		return clusterapi.ErrDeposed
	}
	return nil
}

func TestAnActionConfirmsLeadershipAfterItsWaitForABackfill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPartition(t)
		publishKeys(t, p, backfillStepBytes/2, "k")
		createQueue(t, p)
		synctest.Wait()
		w := &deposableWriter{Writer: appender.Standalone(p.log)}
		p.partLog.Lead(p.log, w, 0)
		t.Cleanup(func() { // a replicated partition leaves its log open
			p.Resign()
			require.NoError(t, p.log.Close())
		})
		done := make(chan error)
		go func() {
			_, err := p.Act(t.Context(), protocol.OpMessageRetry, &jobwire.Selection{Name: "q", Offsets: []uint64{0}}, "")
			done <- err
		}()
		synctest.Wait()

		w.deposed.Store(true)
		_, err := p.stepBackfill()
		require.NoError(t, err)
		require.ErrorIs(t, <-done, clusterapi.ErrNotLeader)
	})
}
