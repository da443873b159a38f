package backup

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestRedirectedFileOfAnotherUserMustBePrivate(t *testing.T) {
	file := filepath.Join(t.TempDir(), "b.tar")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	out, err := os.OpenFile(file, unix.O_PATH, 0) // its mode cannot be changed, like that of another user's file
	require.NoError(t, err)
	defer out.Close()
	c := Env{Stdout: out}
	written := 0
	work := func(io.Writer) error {
		written++
		return nil
	}
	require.NoError(t, toStdout(c, work))
	require.NoError(t, os.Chmod(file, 0o644))
	require.ErrorContains(t, toStdout(c, work), "umask 077")
	require.Equal(t, 1, written)
}
