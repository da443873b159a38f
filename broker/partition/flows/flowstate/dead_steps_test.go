package flowstate

import (
	"encoding/hex"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

func die(t *Table, offset, fingerprint uint64) {
	t.ApplyDeadSteps(&flow.DeadSteps{Deaths: []flow.Death{{Offset: offset, Fingerprint: fingerprint, CallbackOf: flow.NoBatch}}}, 0)
}

func TestTheOldestDeadStepsAreForgottenWithTheirEquals(t *testing.T) {
	table := new(Table)
	open(table, 0, 100)
	die(table, 100, 7)
	die(table, 101, 7)
	for i := range uint64(MaxDeadSteps - 1) {
		die(table, 1000+i, 1000+i)
	}
	require.EqualValues(t, (MaxDeadSteps-1)*deadStepMemory, table.DeadStepMemory())
	require.Equal(t, NoCopy, table.Redriven(1<<30, 7, true, 0))
}

func TestAPartThatWasDyingDuringTheCancellationIsCancelled(t *testing.T) {
	table := new(Table)
	open(table, 0, 100)
	table.Cancel(0, "cancelled")
	die(table, 100, 7)
	require.Equal(t, Skip, table.Redriven(200, 7, false, 0))
}

func TestACopyContinuesAnEqualStepThatIsNotCancelled(t *testing.T) {
	table := new(Table)
	die(table, 100, 7)
	die(table, 101, 7)
	table.Cancel(100, "cancelled")
	require.Equal(t, Deliver, table.Redriven(200, 7, true, 0))
	require.EqualValues(t, 200, table.Latest(101))
	require.Equal(t, Skip, table.Redriven(201, 7, true, 0))
}

func TestCopiesAreBoundedByTheDeadSteps(t *testing.T) {
	table := new(Table)
	die(table, 100, 7)
	for i := range uint64(2 * spareCopies) {
		table.Redriven(200+2*i, 7, true, 0)
	}
	require.Len(t, table.Copies(), 1+spareCopies)
	table.ApplyDeadSteps(&flow.DeadSteps{Forget: 1}, 0)
	require.Zero(t, table.DeadStepMemory())
}

// storedRedrives is a snapshot of metadata level 6. Part 2 of the batch of job 1 runs again at offset 4, and the callback
// at offset 5 is withheld.
const storedRedrives = `
	00000001 0000000000000001 ffffffffffffffff 04 0000 00000000 00000000 00000001 0000000000000004 0000000000000005
	00000000
	00000001 0000000000000001 0000000000000005
	00000001 0000000000000001 ffffffffffffffff 0000
	00000002
	0000000000000002 0000000000000007 ffffffffffffffff 0000000000000009 0000000000000001 0000000000000004 00 0000
	0000000000000005 0000000000000005 0000000000000001 0000000000000009 0000000000000001 0000000000000000 01 0000
	00000001 0000000000000004 0000000000000006`

func TestTheStoredFormOfRedrivesIsStable(t *testing.T) {
	stored, err := hex.DecodeString(strings.Join(strings.Fields(storedRedrives), ""))
	require.NoError(t, err)
	table, err := Restore(stored)
	require.NoError(t, err)
	require.Equal(t, stored, table.AppendSnapshot(nil))
	require.Same(t, table.Of(1), table.Owner(table.Latest(2)))
	fate, _ := table.FateOf(5)
	require.Equal(t, Fate{Withheld: true, Waiting: true}, fate)
}

func TestTheFingerprintIsStable(t *testing.T) {
	r := protocol.Record{Key: []byte("k"), Value: []byte("v")}
	for _, name := range []string{flow.HeaderParent, flow.HeaderOrigin, "x-redriven"} {
		var err error
		r.Headers, err = r.Headers.Append(name, []byte("1"))
		require.NoError(t, err)
		require.Equal(t, uint64(0x32423931dac50c56), Fingerprint(&r), name)
	}
}
