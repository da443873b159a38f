package index

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// A mapping that is read-only faults where a writable one would get a dirty page.
func TestIndexDirtiesNoPageForUnchangedFlags(t *testing.T) {
	disk, err := vfs.OS(t.TempDir())
	require.NoError(t, err)
	defer func() { require.NoError(t, disk.Close()) }()
	p := Place{FS: disk, Name: "x", First: 1}
	x, err := p.Create()
	require.NoError(t, err)
	x.Add(Entry{Index: 1, Flags: Producer})
	require.NoError(t, x.Close())
	x, err = p.Open(100, false)
	require.NoError(t, err)
	require.NoError(t, Guard(func() { x.OrFlags(Producer) }))
	require.NoError(t, x.Close())
}
