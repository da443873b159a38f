package platform

import (
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestProcessIsRead(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("/proc is Linux's")
	}
	var p Process
	p.Read()
	require.Positive(t, p.User+p.System)
	require.GreaterOrEqual(t, p.Threads, uint64(2))
	require.Greater(t, p.Resident, uint64(1<<20))
	require.Greater(t, p.Virtual, p.Resident)
	require.Positive(t, p.MaxOpen)
	require.Equal(t, uint64(runtime.GOMAXPROCS(0)), p.Runtime(MaxProcs))
	require.InDelta(t, runtime.NumGoroutine(), p.Runtime(Goroutines), 20)
	require.Positive(t, p.Runtime(HeapBytes))
	require.GreaterOrEqual(t, p.Paused(), 0.0)
	require.WithinDuration(t, time.Now(), ProcessStart, time.Hour)
	before := OpenFiles()
	for range 7 {
		f, err := os.Open(os.DevNull)
		require.NoError(t, err)
		defer f.Close()
	}
	require.Equal(t, before+7, OpenFiles())
}
