package partition

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
)

// storedArchiveSearch is the first format of the section. The replay began at index 9, and the outcomes before offset 20
// are unknown.
const storedArchiveSearch = "0000000000000009" + "0000000000000014"

func TestStoredArchiveSearchIsRead(t *testing.T) {
	b, err := hex.DecodeString(storedArchiveSearch)
	require.NoError(t, err)
	var p Partition
	p.groups.BeginRestore(1)
	require.NoError(t, checkpoint.RestoreSections([]checkpoint.StoredSection{{Tag: 25, Body: b}}, p.sections()))
	require.Equal(t, &archiveSearch{first: 9, end: 20}, p.producers.tracker.unsearched.Load())

	s := p.archiveSearchSection()
	require.Equal(t, b, s.Save(nil))
	for n := range b {
		require.Error(t, s.Restore(b[:n]))
	}
}
