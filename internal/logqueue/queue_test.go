package logqueue

import (
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestALineIsInAWorkingLogWhenWriteReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		q := New(&out, ServerWait)
		line := strings.Repeat("x", 2*MaxBytes) + "\n"
		for n := 1; n <= 3; n++ {
			fmt.Fprint(q, line)
			require.Equal(t, n*len(line), out.Len())
		}
		require.Zero(t, q.Status())
	})
}

func TestConcurrentLinesForABlockedLogAreWrittenOrCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const writers, each = 4, 1000
		line := strings.Repeat("x", 999) + "\n"
		reader, out := io.Pipe()
		q := New(out, ServerWait)
		q.SetFormat(Format(false, slog.LevelError))
		began := time.Now()
		var writing sync.WaitGroup
		for range writers {
			writing.Go(func() {
				for range each {
					fmt.Fprint(q, line)
				}
			})
		}
		writing.Wait()
		q.Flush()
		require.Equal(t, ServerWait+flushTimeout, time.Since(began), "in virtual time")
		time.Sleep(blockedAfter)
		require.ErrorContains(t, q.Status().Err, "has waited for 7s")

		go func() {
			q.Flush()
			out.Close()
		}()
		text, err := io.ReadAll(reader)
		require.NoError(t, err)
		require.LessOrEqual(t, len(text), MaxBytes)
		dropped := uint64(writers*each - strings.Count(string(text), line))
		require.Equal(t, Status{Dropped: dropped}, q.Status())
		require.Contains(t, string(text), fmt.Sprintf(`"lines":%d}`, dropped))
	})
}

// smallDisk takes a limited number of bytes.
type smallDisk struct {
	mu   sync.Mutex
	text string
	free int
}

func (d *smallDisk) Write(p []byte) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := min(len(p), d.free)
	d.free -= n
	d.text += string(p[:n])
	if n < len(p) {
		return n, syscall.ENOSPC
	}
	return n, nil
}

func TestAFailedLogRecoversWithoutAnotherLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &smallDisk{free: 3}
		q := New(disk, ServerWait)
		_, err := fmt.Fprint(q, "first\nsecond\n")
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Equal(t, Status{Err: syscall.ENOSPC, Dropped: 2}, q.Status())

		disk.mu.Lock()
		disk.free = 1000
		disk.mu.Unlock()
		time.Sleep(2 * retryEvery)
		require.Equal(t, Status{Dropped: 2}, q.Status())
		require.Equal(t, "fir\nmillrace: dropped lines that the log did not accept: 2\n", disk.text)
	})
}

// slowLog takes a second for each write.
type slowLog struct{ text string }

func (l *slowLog) Write(p []byte) (int, error) {
	time.Sleep(time.Second)
	l.text += string(p)
	return len(p), nil
}

func TestASlowLogGetsTheLastLinesOfAProgram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out slowLog
		q := New(&out, ServerWait)
		for range 10 {
			fmt.Fprintln(q, "line")
		}
		q.Flush()
		require.Equal(t, strings.Repeat("line\n", 10), out.text)
	})
}
