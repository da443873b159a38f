package job

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

func TestResultShowsAStopSignal(t *testing.T) {
	for line, want := range map[string]bool{"kill -s TERM $$": true, "exit 143": true, "exit 130": true, "kill -s KILL $$": false, "exit 1": false} {
		r, err := NewRunner(&cli.Call{World: cli.World{Stderr: io.Discard}}, line, io.Discard, nil)
		require.NoError(t, err)
		result, err := r.Run(t.Context(), &client.Record{})
		require.NoError(t, err)
		require.NoError(t, r.Close())
		require.NotZero(t, result.Exit, line)
		require.Equal(t, want, result.Terminated, line)
	}
}
