package consume

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// pausedOutput accepts its first write late.
type pausedOutput struct{ size int }

func (o *pausedOutput) Write(p []byte) (int, error) {
	if o.size == 0 {
		time.Sleep(3 * outputWait)
	}
	o.size += len(p)
	return len(p), nil
}

func TestASlowReaderDoesNotShortenAResult(t *testing.T) {
	value := strings.Repeat("x", 50_000) // more than one read takes, and less than a pipe holds
	for _, line := range []string{"cat", "cat; sleep 1000 &"} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			var stdout pausedOutput
			r, err := newJobRunner(&cli.Call{World: cli.World{Stderr: io.Discard}}, line, &stdout, nil)
			require.NoError(t, err)
			r.KeepOutput = true
			var record client.Record
			record.Value = []byte(value)
			result, err := r.Run(t.Context(), &record)
			require.NoError(t, err)
			require.NoError(t, r.Close())
			require.Equal(t, len(value), len(result.Output))
			require.Equal(t, len(value), stdout.size)
		})
	}
}
