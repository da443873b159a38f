package vfs

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOpenFilesTellsDeletedOnesApart(t *testing.T) {
	m := NewMem()
	require.NoError(t, m.MkdirAll("d"))
	files := map[string]File{}
	for _, name := range []string{"closed", "removed", "replaced", "renamed", "d/mapped"} {
		f, err := m.Create(name)
		require.NoError(t, err)
		require.NoError(t, f.Truncate(1))
		files[name] = f
	}
	mapping, err := files["d/mapped"].Map(1, false)
	require.NoError(t, err)
	require.NoError(t, files["d/mapped"].Close())
	require.NoError(t, files["closed"].Close())
	require.NoError(t, m.Remove("removed"))
	require.NoError(t, m.Rename("renamed", "replaced"))
	require.NoError(t, m.RemoveAll("d"))

	named, deleted := m.OpenFiles()
	require.Equal(t, []string{"renamed"}, named)
	require.Equal(t, []string{"removed", "replaced", "d/mapped"}, deleted)

	require.NoError(t, mapping.Close())
	require.NoError(t, files["removed"].Close())
	_, deleted = m.OpenFiles()
	require.Equal(t, []string{"replaced"}, deleted)
}
