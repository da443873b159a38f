package commits

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

func TestCommitMetadataKeepsItsStoredForm(t *testing.T) {
	stored := []byte("\x00\x01g" + "\x00\x00\x00\x00\x00\x00\x00\x07" + "\x00\x00\x00\x02" + "\x00\x04text")
	c := Groups{Commits: Commits{restoring: true}}
	require.NoError(t, c.RestoreMetadata(stored))
	require.Equal(t, metadataRecord{protocol.GroupOffset{Group: "g", Offset: 7, Epoch: 2}, "text"}, c.metadata.byGroup["g"])
	require.Equal(t, stored, c.SaveMetadata(nil))
	require.Error(t, c.RestoreMetadata(stored[:len(stored)-1]))
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestCommitMetadataIsBounded(t *testing.T) {
	var table metadataTable
	text := strings.Repeat("x", kafkawire.MaxMetadata)
	require.ErrorIs(t, table.admit("g", text+"x"), protocol.TooLarge)
	for i := range maxMetadataBytes / len(text) {
		table.set(metadataRecord{protocol.GroupOffset{Group: fmt.Sprint(i)}, text})
	}
	require.ErrorIs(t, table.admit("g", text), protocol.TooLarge)
	require.NoError(t, table.admit("0", text))
	table.moved("0", 1)
	require.NoError(t, table.admit("g", text))
}

func TestCommitMetadataStopsGrowingWhenGroupsOverdrawTheBudget(t *testing.T) {
	memory := budget.New(budget.Unlimited)
	c, text := ready(), strings.Repeat("x", 1000)
	c.memory = memory.Open(1, "t")
	for i := range 100 {
		c.metadata.set(metadataRecord{protocol.GroupOffset{Group: fmt.Sprint(i)}, text})
	}
	c.measure()
	require.NoError(t, c.admitMetadata("0", text+"x"))
	memory.SetLimit(50 << 10)
	require.True(t, rpc.OverMemoryBudget.Matches(c.admitMetadata("0", text+"x")))
	require.NoError(t, c.admitMetadata("0", text))
}
