package consume

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyUnlimitedPrintingDrainsIntoAPipe(t *testing.T) {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	defer w.Close()
	file, err := os.Create(filepath.Join(t.TempDir(), "out"))
	require.NoError(t, err)
	defer file.Close()

	require.True(t, new(consumeOptions).drainsIntoPipe(w))
	require.False(t, new(consumeOptions).drainsIntoPipe(file))
	for name, o := range map[string]*consumeOptions{
		"-n":       {maxMessages: 1},
		"--exec":   {exec: "cat"},
		"--count":  {count: true},
		"--no-ack": {queue: queueOptions{noAck: true}},
	} {
		require.False(t, o.drainsIntoPipe(w), name)
	}
}
