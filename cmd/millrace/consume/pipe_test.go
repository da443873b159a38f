package consume

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPrintingIsRefusedWhereItCanLoseMessages(t *testing.T) {
	r, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	defer pipe.Close()
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	require.NoError(t, err)
	defer null.Close()
	file, err := os.Create(filepath.Join(t.TempDir(), "out"))
	require.NoError(t, err)
	defer file.Close()

	require.ErrorContains(t, new(consumeOptions).checkOutput(pipe), "into a pipe")
	require.ErrorContains(t, new(consumeOptions).checkOutput(null), "closed or discarded")
	require.NoError(t, new(consumeOptions).checkOutput(file))
	for name, o := range map[string]*consumeOptions{"-n 2": {maxMessages: 2}, "--to": {to: "end"}} {
		require.ErrorContains(t, o.checkOutput(pipe), "into a pipe", name)
		require.ErrorContains(t, o.checkOutput(null), "closed or discarded", name)
		require.NoError(t, o.checkOutput(file), name)
	}
	for name, o := range map[string]*consumeOptions{
		"-n 1":       {maxMessages: 1},
		"--exec":     {exec: "cat"},
		"--auto-ack": {autoAck: true},
		"--no-ack":   {queue: queueOptions{noAck: true}},
	} {
		require.NoError(t, o.checkOutput(pipe), name)
		require.NoError(t, o.checkOutput(null), name)
	}
}
