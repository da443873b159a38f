package integration

import (
	"bytes"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAppendsThatTheDiskRefusesAreLoggedAndReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var failing atomic.Bool
		disk := vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if failing.Load() && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
				return syscall.EIO
			}
			return nil
		})
		var log bytes.Buffer
		b, err := broker.Open(broker.Options{FS: disk, Now: func() int64 { return time.Now().UnixNano() }, Upkeep: -1,
			Log: slog.New(slog.NewTextHandler(&log, nil))})
		require.NoError(t, err)
		defer func() { require.NoError(t, b.Close()) }()
		topic, err := b.Obtain("t")
		require.NoError(t, err)
		send := func() error {
			var batch protocol.Batch
			require.NoError(t, batch.Add(nil, []byte("v"), nil))
			run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
			require.NoError(t, err)
			_, err = topic.Partitions()[0].Append([]storage.Entry{{Run: run}}, true)
			return err
		}

		failing.Store(true)
		for range 4 { // at 0, 10, 20 and 30 s
			require.ErrorIs(t, send(), storage.ErrRefused)
			testenv.Sleep(10 * time.Second)
			report := b.Health()
			require.EqualValues(t, 1, report.Total())
			require.Equal(t, "disk", report.Problems(nil)[0].Check)
		}
		failing.Store(false)
		require.NoError(t, send())
		testenv.Sleep(20 * time.Second)
		report := b.Health()
		require.Zero(t, report.Total())
		require.Equal(t, 2, strings.Count(log.String(), `msg="append failed"`), log.String())
		require.Contains(t, log.String(), "input/output error")
	})
}
