package txnindex

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/commits"
)

// storedArchiveSearch is the first format of the section. The replay began at index 9, and the outcomes before offset 20
// are unknown.
const storedArchiveSearch = "0000000000000009" + "0000000000000014"

func TestStoredArchiveSearchIsRead(t *testing.T) {
	b, err := hex.DecodeString(storedArchiveSearch)
	require.NoError(t, err)
	var tr Tracker
	var groups commits.Groups
	groups.BeginRestore(1)
	s := tr.ArchiveSection(&groups)
	require.NoError(t, checkpoint.RestoreSections([]checkpoint.StoredSection{{Tag: 25, Body: b}}, []checkpoint.Section{s}))
	require.Equal(t, &archiveSearch{first: 9, end: 20}, tr.unsearched.Load())

	require.Equal(t, b, s.Save(nil))
	for n := range b {
		require.Error(t, s.Restore(b[:n]))
	}
}
