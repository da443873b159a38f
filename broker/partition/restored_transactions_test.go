package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/txn/txncommit"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// mark stores markers as a coordinator's relay does. Serials must rise.
func (r *running) mark(serial uint64, marker protocol.Frame) {
	d := txn.Delivery{Source: txn.Source{Topic: 9}, Parcels: []txn.Parcel{{Serial: serial, Frames: marker}}}
	require.NoError(r, r.p.transactions.Receive(r.Context(), &d))
}

func TestARestoredPartitionGetsTheMarkersThatWereOnTheirWay(t *testing.T) {
	withRunning(t, func(r *running) {
		p := r.openTransaction("id")
		r.beginOutage(protocol.NoQuorum)
		require.NoError(r, r.endTransaction("id", p, true))
		coordinators := []*txncommit.Service{r.p.transactions}

		require.NoError(r, r.peer.p.transactions.RelayRestored(r.Context(), r.peer.topic.id+1, coordinators))
		require.Equal(r, []string{"held"}, r.peer.outcomes(), "the marker is for another topic")
		require.NoError(r, r.peer.p.transactions.RelayRestored(r.Context(), r.peer.topic.id, coordinators))
		require.Equal(r, []string{"committed"}, r.peer.outcomes())
		require.Empty(r, r.p.transactions.PendingTargets())
	})
}

func TestARestoreCommitsOnlyTheTransactionsThatAnotherPartitionShowsAsCommitted(t *testing.T) {
	withRunning(t, func(r *running) {
		committed, aborted, undecided, later := producerNumber(1), producerNumber(2), producerNumber(3), producerNumber(4)
		for i, p := range []txn.Producer{committed, aborted, undecided, later} {
			r.mark(uint64(i+1), (&txn.Begin{Producer: p, Deadline: 2}).Frame())
			r.sendTransactional(p)
		}
		for i, marker := range []protocol.Frame{
			(&txn.Begin{Producer: committed, Deadline: 2}).Frame(),
			(&txn.End{Producer: committed, Commit: true}).Frame(),
			(&txn.Begin{Producer: aborted, Deadline: 2}).Frame(),
			(&txn.End{Producer: aborted}).Frame(),
			(&txn.End{Producer: aborted, Commit: true}).Frame(), // of a transaction whose begin is missing
			(&txn.Begin{Producer: later, Deadline: 1}).Frame(),  // an earlier transaction of the same epoch
			(&txn.End{Producer: later, Commit: true}).Frame(),
		} {
			r.peer.mark(uint64(i+1), marker)
		}

		outcomes := txncommit.Outcomes{}
		outcomes.Want(r.p.transactions)
		require.NoError(r, outcomes.Search(r.peer.p.transactions))
		aborts, inDoubt, err := outcomes.End(r.Context(), r.p.transactions)
		require.NoError(r, err)
		require.Equal(r, 3, aborts)
		require.Zero(r, inDoubt)
		r.requireDurable()
		require.Equal(r, []string{"committed", "aborted", "aborted", "aborted"}, r.outcomes())
		require.Error(r, r.p.transactions.EndTransaction(r.Context(), txn.End{Producer: aborted, Commit: true}), "it has ended")
	})
}

func TestARestoreLeavesATransactionInDoubtToAnOperator(t *testing.T) {
	withRunning(t, func(r *running) {
		require.NoError(r, r.endTransaction("id", r.openTransaction("id"), true))
		restored := r.peer
		restored.lose(restored.p.log.Written().Index)
		aborted, inDoubt, err := txncommit.Outcomes{}.End(r.Context(), restored.p.transactions)
		require.NoError(r, err)
		require.Zero(r, aborted)
		require.Equal(r, 1, inDoubt)
		require.Equal(r, []string{"held"}, restored.outcomes())
		require.True(r, restored.p.tracker.HoldingTransaction().InDoubt)
	})
}

func TestABackupFindsAnOpenTransactionInTheLogOrInACheckpoint(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		mayHaveOpen := func() bool {
			interrupt(r.peer)
			found, err := txnindex.MayHaveOpenTransactions(r.peer.disk, "p", r.peer.p.log)
			require.NoError(r, err)
			return found
		}
		r.peer.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.peer.publish("plain")
		require.False(r, mayHaveOpen())
		r.openTransaction("id")
		require.True(r, mayHaveOpen())
	})
}
