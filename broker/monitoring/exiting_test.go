package monitoring

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestStuckOrExitingProcessIsNeitherAliveNorReady(t *testing.T) {
	s := fallSick(t, vfs.NewMem())
	expect := func(want int, text string) {
		t.Helper()
		for _, path := range []string{"/livez", "/readyz"} {
			code, body := s.get(path)
			require.Equal(t, want, code, path)
			require.Contains(t, body, text, path)
		}
	}
	s.beat.Store(int64(maxBeat + time.Second))
	expect(503, "stuck")
	s.beat.Store(0)
	expect(200, "")
	s.Detach()
	expect(503, "stopped")
}
