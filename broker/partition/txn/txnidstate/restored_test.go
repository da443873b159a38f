package txnidstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func TestRestoreFencesEveryEpochButRepeatsACommit(t *testing.T) {
	var o owner
	require.NoError(t, o.init("a"))
	committed := txn.EndRequest{Producer: o.producer("a"), Commit: true, RaiseEpoch: true}
	require.NoError(t, o.add("a", false, partitions(0, 1)...))
	require.NoError(t, o.end("a", committed))
	require.NoError(t, o.add("a", false, partitions(0, 2)...))
	require.NoError(t, o.init("idle"))
	open, idle := o.producer("a"), o.producer("idle")
	require.Equal(t, []string{"idle", "a"}, o.IDs())

	c := o.FenceRestored("a", Input{Random: 1})
	require.Equal(t, &Ending{Producer: open, NextEpoch: open.Epoch + 1}, c.End)
	require.Equal(t, partitions(0, 2), c.Targets)
	require.NoError(t, o.do(c, nil))
	require.NoError(t, o.do(o.FenceRestored("idle", Input{Random: 2}), nil))

	require.NoError(t, o.end("a", committed))
	for id, p := range map[string]txn.Producer{"a": open, "idle": idle} {
		e, _ := o.Find(id)
		require.Equal(t, p.ID, e.Previous.ID)
		for range 3 { // the epochs that it may have reached after the backup
			require.ErrorIs(t, o.do(o.Add(id, &txn.Add{Producer: p}, partitions(0, 1), o.in())), protocol.Fenced)
			require.ErrorIs(t, o.end(id, txn.EndRequest{Producer: p, Commit: true, RaiseEpoch: true}), protocol.Fenced)
			p.Epoch++
		}
	}
}
