package vfs

import (
	"path"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFolderJoinsNamesAsPathDoes(t *testing.T) {
	all := []string{".", "..", "/", "a", "a/", "/a", "a/b", "a/../b", ".a"}
	for _, dir := range all {
		for _, name := range append(all, "") {
			require.Equal(t, path.Join(dir, name), Folder(nil, dir).(folder).at(name), "%q in %q", name, dir)
		}
	}
}
