package flowstate

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// settledBelow is a queue that has settled the jobs below an offset.
type settledBelow uint64

func (s settledBelow) Unsettled(base, end uint64) (count, last uint64) {
	return end - min(end, max(base, uint64(s))), end - 1
}

// open starts a batch with ten parts.
func open(t *Table, parent, firstPart uint64) {
	t.Start(parent, Output{}, nil)
	t.addMembers(t.Of(parent), flow.Range{Base: firstPart, End: firstPart + 10})
}

func listed(t *Table, jobs Jobs) (bases []uint64) {
	c := t.MembersInOrder(jobs)
	for base, end := c.Next(); base < end; base, end = c.Next() {
		bases = append(bases, base)
	}
	return bases
}

func TestTheOldestFlowIsListedFirstAndDepthFirst(t *testing.T) {
	table := new(Table)
	open(table, 0, 100)
	open(table, 1, 200)
	open(table, 200, 300)
	open(table, 100, 400)
	require.Equal(t, []uint64{400, 100, 300, 200}, listed(table, settledBelow(0)))
	require.Equal(t, MemberOfFirst, table.MembershipOf(400))
	require.Equal(t, Member, table.MembershipOf(101))
	require.Equal(t, NoMember, table.MembershipOf(2))
	require.Equal(t, 2*Size(nil), table.NestedBytes(400))
}

func TestTheBatchOfACallbackKeepsThePlaceOfItsFlow(t *testing.T) {
	table := new(Table)
	open(table, 0, 100)
	open(table, 1, 200)
	require.True(t, table.Call(flow.Layout{Parent: 0}, callbackAt(t, 300)))
	open(table, 300, 400)
	require.Equal(t, MemberOfFirst, table.MembershipOf(400))
}

func TestARestoredInnerCallbackPrecedesItsOwner(t *testing.T) {
	table := new(Table)
	open(table, 0, 100)
	open(table, 100, 200)
	require.True(t, table.Call(flow.Layout{Parent: 100}, callbackAt(t, 300)))
	table.Cancel(0, "") // so that it needs no valid callback
	restored, err := Restore(table.AppendSnapshot(nil))
	require.NoError(t, err)
	require.Equal(t, MemberOfFirst, restored.MembershipOf(300))
}

func TestSettledStepsOfAChainAreNotListed(t *testing.T) {
	table := new(Table)
	open(table, 0, 100)
	for _, successor := range []uint64{200, 300, 400} {
		table.addMembers(table.Of(0), flow.Range{Base: successor, End: successor + 1})
	}
	require.Equal(t, []uint64{300, 400}, listed(table, settledBelow(300)))
}

func TestMembersAreFoundByOffset(t *testing.T) {
	table := new(Table)
	open(table, 0, 100)
	open(table, 1, 200)
	table.Cancel(1, "")
	for job, want := range map[uint64]uint64{5: 100, 105: 110, 110: 200, 200: 210, 210: math.MaxUint64} {
		end, listed := table.ListsMember(job)
		require.Equal(t, want, end)
		require.Equal(t, job == 105, listed)
	}
}

func callbackAt(t *testing.T, offset uint64) protocol.Frame {
	var batch protocol.Batch
	require.NoError(t, batch.Add(nil, []byte("callback"), nil))
	f := protocol.Frame(batch.Seal())
	f.Header().SetOffset(offset)
	return f
}
