package txnidstate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func TestLossFencesEveryEpochUntilANewProducerStarts(t *testing.T) {
	var o owner
	for _, id := range []string{"idle", "open", "continued", "ended"} {
		require.NoError(t, o.init(id))
		if id != "idle" {
			require.NoError(t, o.add(id, false, partitions(0, 1)...))
		}
	}
	first := o.producer("idle")
	continued, err := o.Add("continued", &txn.Add{Producer: first}, partitions(2, 1), o.in())
	require.NoError(t, err)
	ended, err := o.End("ended", &txn.EndRequest{Producer: first, Commit: true}, o.in())
	require.NoError(t, err)
	unknown := *continued.Entry
	unknown.ID, unknown.Began = "unknown", 1

	o.Interrupt()
	for _, c := range []*Change{continued, ended, {Entry: &unknown}} {
		require.NoError(t, o.do(c, nil))
	}
	require.Equal(t, []string{"open"}, o.AbandonInDoubt())
	require.NoError(t, o.Restore(o.AppendSnapshot(nil)))
	require.NoError(t, o.add("ended", false), "a later record has its whole state")
	require.NoError(t, o.end("ended", txn.EndRequest{}))

	requireFenced := func() {
		t.Helper()
		for _, id := range []string{"idle", "open", "continued", "unknown"} {
			for p := first; p.Epoch < 3; p.Epoch++ {
				require.ErrorIs(t, o.do(o.Add(id, &txn.Add{Producer: p}, nil, o.in())), protocol.Fenced, id)
				require.ErrorIs(t, o.end(id, txn.EndRequest{Producer: p, Commit: true, RaiseEpoch: true}), protocol.Fenced, id)
				require.ErrorIs(t, o.do(o.Init(id, "", &txn.Init{Producer: p, Timeout: time.Minute}, o.in())), protocol.Fenced, id)
			}
		}
	}
	requireFenced()

	later := Input{Now: int64(time.Hour), Random: 1}
	abort := o.TimeOut(later)
	require.Equal(t, append(partitions(0, 1), partitions(2, 1)...), abort.Targets)
	require.NoError(t, o.do(abort, nil))
	require.NoError(t, o.do(o.Init("idle", "", &txn.Init{Timeout: time.Minute}, later)))
	require.NoError(t, o.add("idle", false))
	requireFenced()
}

// A producer that keeps its epoch has the same END record for all its transactions.
func TestAbortAfterALossSparesTheTransactionWhoseEndWasLost(t *testing.T) {
	var complete, damaged owner
	for _, o := range []*owner{&complete, &damaged} {
		require.NoError(t, o.init("x"))
		require.NoError(t, o.add("x", false, partitions(0, 2)...))
	}
	require.NoError(t, complete.end("x", txn.EndRequest{Commit: true}))
	next, err := complete.Add("x", &txn.Add{Producer: complete.producer("x")}, partitions(2, 1), complete.in())
	require.NoError(t, err)

	damaged.Interrupt()
	require.NoError(t, damaged.do(next, nil))
	abort := damaged.TimeOut(Input{Now: int64(time.Hour), Random: 1})
	require.Equal(t, partitions(2, 1), abort.Targets)
	require.Equal(t, complete.partitions+1, damaged.partitions)
}
