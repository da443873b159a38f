package partition

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/logindex"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// overdrawnBudget is a limit that each test exceeds with one kind of state.
const overdrawnBudget = 100 << 10

func TestJobIndexesBecomeCoarserWhenTheyOverdrawTheBudget(t *testing.T) {
	const blocks = 4000
	p := openPartition(t)
	p.state.tickets.Add(0, blocks*logindex.BlockKeys-1, logindex.Range{First: 1, Last: 9})
	p.shrink()
	p.shrink()
	require.Equal(t, blocks, p.state.tickets.Len())

	p.rt.Memory.SetLimit(overdrawnBudget)
	for range 5 {
		p.shrink()
	}
	require.Equal(t, blocks/4, p.state.tickets.Len())
	require.Equal(t, p.state.tickets.Memory(), p.memory.Bytes(budget.JobIndexes))
	require.Equal(t, []logindex.Range{{First: 1, Last: 9}}, p.state.tickets.Find(7))
}

func TestTransactionsWaitWhilePendingOnesOverdrawTheBudget(t *testing.T) {
	p := openPartition(t)
	p.rt.Memory.SetLimit(overdrawnBudget)
	x, share := &p.transactions, txn.Share{Frames: make([]byte, overdrawnBudget)}
	request := &txn.Request{Shares: []txn.Share{share}}
	serial, err := x.admit(request, 0)
	require.NoError(t, err, "one always fits")
	x.outbox.Add(&txn.Record{Serial: serial, Shares: request.Shares}, 0)
	x.publish(false)

	_, err = x.admit(request, 0)
	require.ErrorIs(t, err, protocol.Throttled)
	x.finish(share.Target, x.outbox.Next(share.Target))
	x.publish(false)
	_, err = x.admit(request, 0)
	require.NoError(t, err)
}

func TestCommitMetadataStopsGrowingWhenGroupsOverdrawTheBudget(t *testing.T) {
	p := openPartition(t)
	c, text := &p.commits, strings.Repeat("x", 1000)
	for i := range 100 {
		c.metadata.set(metadataRecord{protocol.GroupOffset{Group: fmt.Sprint(i)}, text})
	}
	c.measure()
	require.NoError(t, c.admitMetadata("0", text+"x"))
	p.rt.Memory.SetLimit(overdrawnBudget)
	require.True(t, budget.IsRefusal(c.admitMetadata("0", text+"x")))
	require.NoError(t, c.admitMetadata("0", text))
}

func TestTheMapOfCompactionFollowsTheBudget(t *testing.T) {
	rt := openPartition(t).rt
	for limit, want := range map[int64]int64{1: 1 << 20, 64 << 20: 16 << 20, budget.Unlimited: 64 << 20} {
		rt.Memory.SetLimit(limit)
		require.Equal(t, want, rt.compactionMapBytes())
	}
}
