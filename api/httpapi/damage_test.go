package httpapi_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestReceiveSurvivesDamageOnTheLeader(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		on[1].ok("POST" + q + "/receive")
		on[1].ok("PATCH"+q, `{"settings":{"max_attempts":1}}`)
		on[1].ok("POST /v1/topics/t/messages?partition=0", strings.Repeat("a", 3000))
		testenv.Sleep(3 * time.Second) // until the frame has left the write buffer
		leader := c.Nodes[0]
		f, err := leader.Disk.OpenWrite(catalog.Dir("t", leader.Member.Topic("t").ID) + "/0/00000000000000000000-0.wal")
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("X"), 2500)
		require.NoError(t, errors.Join(err, f.Sync(), f.Close()))
		on[1].do("POST"+q+"/receive").has("code", "THROTTLED")
		testenv.Sleep(time.Second)
		leased := on[1].ok("POST" + q + "/receive?wait=10s")
		on[1].ok("POST"+q+"/ack", leased.receipts()).has("count", "1")
		require.NotEqual(t, leader.Index, c.Leader("t", 0).Index)
	})
}

func TestPagesContinueBesideADamagedPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		a := serve(t, testenv.Start(t, brokertest.Options{Dir: dir}))
		a.topic("t", 2)
		a.ok(postMessages+"?partition=1", strings.Repeat("a", 3000))
		testenv.Sleep(3 * time.Second) // until the frame has left the write buffer
		segments, err := filepath.Glob(filepath.Join(dir, "*", "*", "1", "*.wal"))
		require.NoError(t, err)
		require.Len(t, segments, 1)
		f, err := os.OpenFile(segments[0], os.O_WRONLY, 0)
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("X"), 2500)
		require.NoError(t, errors.Join(err, f.Close()))

		cursor := "0.0"
		for range 10 {
			a.ok(postMessages+"?partition=0", "sound")
			page := a.ok(getMessages + "?cursor=" + cursor)
			page.has("*.value", "sound")
			cursor = page.Header.Get("Millrace-Cursor")
		}
		a.do(getMessages+"?cursor="+cursor).has("code", "CORRUPT")
	})
}

func TestPagesContinueBesideAnUnreadableSegment(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var failing atomic.Bool
		fault := func(op vfs.Op) error {
			readsLargeMessage := op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".wal") && op.Size > 10<<10
			if readsLargeMessage && failing.Load() {
				return syscall.EIO
			}
			return nil
		}
		a := serve(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.JournalBytes = -1
			o.FS = vfs.Fault(o.FS, fault)
		}}))
		a.topic("t", 2)
		a.ok(postMessages+"?partition=1", strings.Repeat("a", 100<<10))
		failing.Store(true)

		cursor := "0.0"
		for range 10 {
			a.ok(postMessages+"?partition=0", "sound")
			page := a.ok(getMessages + "?cursor=" + cursor)
			page.has("*.value", "sound")
			cursor = page.Header.Get("Millrace-Cursor")
			testenv.Sleep(3 * time.Second) // the error changes after 15 s
		}
		a.do(getMessages+"?cursor="+cursor).has("code", "STORAGE_FAILED")
	})
}
