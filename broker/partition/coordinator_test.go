package partition

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnidstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

const transactionTimeout = time.Minute

func (r *running) target() txn.Target { return r.p.partLog.AsTarget() }

func (r *running) initProducer(id string) txn.Producer {
	p, err := r.p.coordinator.Init(r.Context(), id, "", &txn.Init{Timeout: transactionTimeout})
	require.NoError(r, err)
	return *p
}

func (r *running) addPeer(id string, p txn.Producer) error {
	_, err := r.p.coordinator.Add(r.Context(), id, &txn.Add{Producer: p}, []txn.Target{r.peer.target()})
	return err
}

// openTransaction starts a new producer, whose transaction stores one message in the peer.
func (r *running) openTransaction(id string) txn.Producer {
	p := r.initProducer(id)
	require.NoError(r, r.addPeer(id, p))
	r.peer.sendTransactional(txn.Producer(p))
	return p
}

// sendTransactional stores the first message of a producer.
func (r *running) sendTransactional(p txn.Producer) {
	e := batchOf(r.T, protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: p.ID, ProducerEpoch: p.Epoch})
	e.Run.Transactional = true
	require.NoError(r, r.p.AppendOnce([]storage.Entry{e}, true, nil)[0].Err)
	synctest.Wait()
}

func (r *running) endTransaction(id string, p txn.Producer, commit bool) error {
	_, err := r.p.coordinator.End(r.Context(), id, &txn.EndRequest{Producer: p, Commit: commit})
	synctest.Wait()
	return err
}

// outcomes tells for each message whether it is committed, aborted, or held by an open transaction.
func (r *running) outcomes() (list []string) {
	for offset := range uint64(r.end()) {
		switch {
		case r.p.tracker.Aborted(offset):
			list = append(list, "aborted")
		case offset >= r.p.tracker.Stable().Offset:
			list = append(list, "held")
		default:
			list = append(list, "committed")
		}
	}
	return list
}

func (r *running) requireCoordinates(wantIDs, wantOpen int) {
	r.Helper()
	ids, open := r.p.coordinator.Size()
	require.Equal(r, []int{wantIDs, wantOpen}, []int{ids, open})
}

func TestTheDecisionOfACoordinatorReachesThePartitions(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		first, second := r.openTransaction("first"), r.openTransaction("second")
		r.requireDurable()
		interrupt(r)
		r.requireCoordinates(2, 2)
		require.Equal(r, []string{"held", "held"}, r.peer.outcomes())
		targets, err := r.p.coordinator.Targets("first", first)
		require.NoError(r, err)
		require.Equal(r, []txn.Target{r.peer.target()}, targets)

		require.NoError(r, r.endTransaction("first", first, true))
		require.NoError(r, r.endTransaction("second", second, false))
		require.Equal(r, []string{"committed", "aborted"}, r.peer.outcomes())
		require.EqualValues(r, 1, r.p.rt.Counts.Coordinators.Commits.Load())
		require.EqualValues(r, 1, r.p.rt.Counts.Coordinators.Aborts.Load())
		interrupt(r)

		r.requireCoordinates(2, 0)
		require.NoError(r, r.endTransaction("first", first, true), "a repeat")
		require.ErrorIs(r, r.endTransaction("first", first, false), protocol.TransactionState)
		page, _, err := r.p.coordinator.List(r.Context(), &txn.List{})
		require.NoError(r, err)
		require.Len(r, page, 2)
		d, err := r.p.coordinator.Describe(r.Context(), "second", &txn.Describe{})
		require.NoError(r, err)
		require.Equal(r, txn.Aborted, d.Status.State)
		r.stop()
		r.requireCoordinates(0, 0)
	})
}

func TestANewProducerAbortsAndFencesThePreviousOne(t *testing.T) {
	withRunning(t, func(r *running) {
		old := r.openTransaction("id")
		r.openTransaction("id")
		require.Equal(r, []string{"aborted", "held"}, r.peer.outcomes())
		require.ErrorIs(r, r.endTransaction("id", old, true), protocol.Fenced)
		require.EqualValues(r, 1, r.p.rt.Counts.Coordinators.Fenced.Load())
	})
}

func TestATransactionIsAbortedAtItsTimeout(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		p := r.openTransaction("id")
		interrupt(r)
		r.pass(transactionTimeout - time.Second)
		require.Equal(r, []string{"held"}, r.peer.outcomes())
		r.pass(2 * time.Second)
		require.Equal(r, []string{"aborted"}, r.peer.outcomes())
		require.EqualValues(r, 1, r.p.rt.Counts.Coordinators.Timeouts.Load())
		require.ErrorIs(r, r.endTransaction("id", p, true), protocol.TransactionAborted)
	})
}

func TestSettingTheClockDoesNotChangeTheTimeoutOfATransaction(t *testing.T) {
	for name, set := range map[string]func(*running){
		"forward": func(r *running) { r.clockStep.Store(int64(time.Hour)) },
		"back while stopped": func(r *running) {
			r.kill()
			r.clockStep.Store(-int64(time.Hour))
			require.NoError(r, r.open())
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRunning(t, func(r *running) {
				r.openTransaction("id")
				set(r)
				r.pass(transactionTimeout - time.Second)
				require.Equal(r, []string{"held"}, r.peer.outcomes())
				r.pass(2 * time.Second)
				require.Equal(r, []string{"aborted"}, r.peer.outcomes())
			})
		})
	}
}

// The program would otherwise read its old offsets, and repeat the work of the committed transaction.
func TestInitAndAbortWaitForAnEarlierCommitToArrive(t *testing.T) {
	withRunning(t, func(r *running) {
		p := r.openTransaction("id")
		r.beginOutage(protocol.NoQuorum)
		require.NoError(r, r.endTransaction("id", p, true))
		willEnd := func() bool {
			ends, err := r.p.coordinator.WillEnd(r.Context(), "id", txn.Producer(p), r.peer.target())
			require.NoError(r, err)
			return ends
		}
		require.True(r, willEnd())

		_, err := r.p.coordinator.End(r.Context(), "id", &txn.EndRequest{Producer: p, RaiseEpoch: true})
		require.ErrorIs(r, err, protocol.UnknownOutcome)
		_, err = r.p.coordinator.Init(r.Context(), "id", "", &txn.Init{Timeout: transactionTimeout})
		require.ErrorIs(r, err, protocol.UnknownOutcome)

		r.endOutage()
		r.initProducer("id")
		require.Equal(r, []string{"committed"}, r.peer.outcomes())
		require.False(r, willEnd())
	})
}

func TestAPartitionIsAddedOnlyWhenItHasTheBeginOfTheTransaction(t *testing.T) {
	withRunning(t, func(r *running) {
		p := r.initProducer("id")
		r.beginOutage(protocol.NoQuorum)
		require.ErrorIs(r, r.addPeer("id", p), protocol.UnknownOutcome)
		require.ErrorIs(r, r.addPeer("id", p), protocol.Throttled)
		r.endOutage()
		require.NoError(r, r.addPeer("id", p))
		require.True(r, r.peer.p.tracker.IsOpen(txn.Producer(p)))
	})
}

func TestATransactionIsAbortedByAnOperatorOrWithItsTopic(t *testing.T) {
	withRunning(t, func(r *running) {
		forced, replaced := r.openTransaction("forced"), r.openTransaction("replaced")
		require.NoError(r, r.p.coordinator.Abort(r.Context(), "forced", &txn.Force{Serial: 1}))
		require.NoError(r, r.p.coordinator.AbortReplaced(r.Context(), "replaced", replaced, r.peer.target()))
		require.ErrorIs(r, r.endTransaction("forced", forced, true), protocol.TransactionAborted)
		require.ErrorIs(r, r.endTransaction("replaced", replaced, true), protocol.TransactionAborted)
		require.Equal(r, []string{"aborted", "aborted"}, r.peer.outcomes())
	})
}

func TestATransactionWhoseDecisionMayBeLostWaitsForAnOperator(t *testing.T) {
	for name, lastRecord := range map[string]bool{"at the end of the log": true, "before another record": false} {
		t.Run(name, func(t *testing.T) {
			withRunning(t, func(r *running) {
				p := r.openTransaction("id")
				r.beginOutage(protocol.NoQuorum)
				require.NoError(r, r.endTransaction("id", p, true))
				decision := r.p.log.Written().Index
				if !lastRecord {
					r.initProducer("other")
				}
				r.lose(decision)
				r.endOutage()

				r.pass(2 * transactionTimeout)
				require.Equal(r, []string{"held"}, r.peer.outcomes(), "other partitions may have the commit")
				require.ErrorIs(r, r.endTransaction("id", p, false), protocol.Fenced)
				require.NoError(r, r.p.coordinator.EndIn(r.Context(), "id", &txn.Force{Producer: p, Commit: true}, r.peer.target()))
				require.Equal(r, []string{"committed"}, r.peer.outcomes())
			})
		})
	}
}

func TestARestoredCoordinatorAbortsItsTransactionsAndFencesAllProducers(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		open, idle := r.openTransaction("open"), r.initProducer("idle")
		aborted, err := r.p.coordinator.FenceRestored(r.Context())
		require.NoError(r, err)
		require.Equal(r, 1, aborted)
		r.requireDurable()
		interrupt(r)
		require.ErrorIs(r, r.endTransaction("open", open, true), protocol.Fenced)
		require.ErrorIs(r, r.addPeer("idle", idle), protocol.Fenced)
		require.Equal(r, []string{"aborted"}, r.peer.outcomes())
	})
}

func TestMaintenanceForgetsIdleTransactionalIDs(t *testing.T) {
	withRunning(t, func(r *running) {
		old := r.initProducer("old")
		r.kill()
		r.pass(idRetention)
		require.NoError(r, r.open())
		r.initProducer("new")
		r.maintain()
		r.requireCoordinates(1, 0)
		require.ErrorIs(r, r.addPeer("old", old), protocol.UnknownTransaction)
	})
}

func TestIdleTransactionalIDsMakeRoomInAFullBudget(t *testing.T) {
	withRunning(t, func(r *running) {
		r.p.rt.Memory.SetLimit(budget.OverdraftFloor)
		var last txn.Producer
		ids := 0
		for ; ; ids++ {
			require.Less(r, ids, 1000, "IDs take no memory")
			p, err := r.p.coordinator.Init(r.Context(), fmt.Sprintf("%04d", ids), "", &txn.Init{Timeout: transactionTimeout})
			if err != nil {
				require.ErrorIs(r, err, protocol.Quota)
				break
			}
			last = *p
		}
		addThree := func() error {
			targets := []txn.Target{{Topic: "a", ID: 3}, {Topic: "b", ID: 4}, {Topic: "c", ID: 5}}
			_, err := r.p.coordinator.Add(r.Context(), fmt.Sprintf("%04d", ids-1), &txn.Add{Producer: last}, targets)
			return err
		}
		require.ErrorIs(r, addThree(), protocol.Quota)

		r.pass(txnidstate.MinRetention)
		r.initProducer("next")
		r.requireCoordinates(ids, 0)
		require.EqualValues(r, 1, r.p.rt.Counts.Coordinators.Evictions.Load())
		require.NoError(r, addThree())
		require.Greater(r, r.p.rt.Counts.Coordinators.Evictions.Load(), uint64(1))
		require.LessOrEqual(r, r.p.rt.Counts.Coordinators.Evictions.Load(), uint64(4), "no more IDs go than the partitions need")
	})
}
