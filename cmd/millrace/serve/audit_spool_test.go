package serve

import (
	"fmt"
	"io/fs"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// collector is the reader of a log.
type collector struct {
	system.Output
	closed atomic.Bool
	resume chan struct{} // unless it is nil, writes wait for it
}

func (c *collector) Write(p []byte) (int, error) {
	if c.resume != nil {
		<-c.resume
	}
	if c.closed.Load() {
		return 0, syscall.EPIPE
	}
	return c.Output.Write(p)
}

func closedCollector() *collector {
	c := &collector{}
	c.closed.Store(true)
	return c
}

func open(t *testing.T, log *collector, disk vfs.FS) *auditSpool {
	s := newAuditSpool(logqueue.New(log, logqueue.ServerWait), logqueue.Format(true, slog.LevelInfo))
	require.NoError(t, s.Open(disk))
	t.Cleanup(s.Close)
	return s
}

func write(s *auditSpool, records string) {
	for record := range strings.FieldsSeq(records) {
		fmt.Fprintln(s, record)
	}
	time.Sleep(3 * replayEvery)
	synctest.Wait()
}

func TestRecordsReachABlockedLogLaterAndInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, disk := &collector{resume: make(chan struct{})}, vfs.NewMem()
		s := open(t, log, disk)
		write(s, "a b c")
		require.NotZero(t, s.Status().SpoolBytes)
		close(log.resume)
		write(s, "d")
		require.Equal(t, "a\na\nb\nc\nd\n", log.String(), "the write that blocked cannot be taken back")
		require.Zero(t, s.Status())
		_, err := disk.Stat(spoolFile)
		require.ErrorIs(t, err, fs.ErrNotExist)
	})
}

func TestRecordsSurviveAPowerCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		s := open(t, closedCollector(), disk)
		write(s, "a b")
		require.NoError(t, writeAt(disk, []byte("torn\x00\x00"), s.size.Load()))

		log := closedCollector()
		s = open(t, log, disk.CrashClean())
		write(s, "c")
		log.closed.Store(false)
		write(s, "d")
		require.Equal(t, "a\nb\ntorn\nc\nd\n", log.String())
	})
}

func TestAFullFileSaysSoAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		s := open(t, closedCollector(), disk)
		s.limit = 5
		write(s, "a b c d")
		require.ErrorIs(t, s.Status().SpoolErr, errSpoolFull)
		require.EqualValues(t, 2, s.Status().AuditLost)

		log := &collector{}
		write(open(t, log, disk.CrashClean()), "")
		require.Regexp(t, `^a\nb\n.*audit=lost\n$`, log.String())
	})
}

func TestRecordsThatTheDiskRefusesAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var failing atomic.Bool
		log := closedCollector()
		s := open(t, log, vfs.Fault(vfs.NewMem(), func(vfs.Op) error {
			if failing.Load() {
				return syscall.EIO
			}
			return nil
		}))
		failing.Store(true)
		write(s, "a b")
		require.ErrorIs(t, s.Status().SpoolErr, syscall.EIO)
		log.closed.Store(false)
		write(s, "")
		require.Contains(t, log.String(), "audit=lost records=2")
		require.NoError(t, s.Status().SpoolErr)
	})
}
