package consume

import (
	"io"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

func TestFailedStartMayPassOnceACommandHasStarted(t *testing.T) {
	r, err := newJobRunner(&cli.Call{World: cli.World{Stderr: io.Discard}}, "true", io.Discard, nil)
	require.NoError(t, err)
	path := os.Getenv("PATH")
	runWith := func(path string) error {
		t.Setenv("PATH", path)
		_, err := r.Run(t.Context(), &client.Record{})
		return err
	}
	var failed *startError
	err = runWith("")
	require.Error(t, err)
	require.NotErrorAs(t, err, &failed)
	for range 2 { // a successful start resets the pause
		require.NoError(t, runWith(path))
		for _, pause := range []time.Duration{minStartPause, 2 * minStartPause} {
			require.ErrorAs(t, runWith(""), &failed)
			require.Equal(t, pause, failed.Pause)
		}
	}
	require.NoError(t, r.Close())
}

func TestResultShowsAStopSignal(t *testing.T) {
	for line, want := range map[string]bool{"kill -s TERM $$": true, "exit 143": true, "exit 130": true, "kill -s KILL $$": false, "exit 1": false} {
		r, err := newJobRunner(&cli.Call{World: cli.World{Stderr: io.Discard}}, line, io.Discard, nil)
		require.NoError(t, err)
		result, err := r.Run(t.Context(), &client.Record{})
		require.NoError(t, err)
		require.NoError(t, r.Close())
		require.NotZero(t, result.Exit, line)
		require.Equal(t, want, result.Terminated, line)
	}
}
