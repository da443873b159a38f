package backup

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// A job waits for its letter at the cut. That letter, and one of an earlier job, are settled before the restore.
func TestSettledLetterOfADeletedTopicDoesNotCountForARestoredJob(t *testing.T) {
	test := func(s *site, withoutLetters func(func()), backUp func() []byte) {
		made(s.T, s.cl, "orders", partitions(1))
		sent(s.T, s.cl, "orders", "earlier", "dying")
		q, err := s.cl.Queue("orders", "w")
		require.NoError(s, err)
		var archive []byte
		withoutLetters(func() {
			for d, err := range q.Deliveries(s.Context()) {
				require.NoError(s, err)
				if string(d.Value) == "dying" {
					require.NoError(s, d.Dead(s.Context(), "no"))
					break
				}
			}
			archive = backUp()
		})
		require.Equal(s, "earlier", s.settle("orders", true))
		testenv.Sleep(3 * time.Second)
		settled, err := s.cl.PurgeSubscription(s.Context(), "orders.dlq", client.DeadLetterSubscription)
		require.NoError(s, err)
		require.EqualValues(s, 2, settled)
		require.NoError(s, s.cl.DeleteTopic(s.Context(), "orders"))

		if s.cluster == nil {
			withoutLetters(func() {
				s.restored(archive, "orders")
				s.restart()
			})
		} else {
			s.restored(archive, "orders")
		}
		testenv.Sleep(3 * time.Second)
		s.restart()
		withoutLetters(func() { s.settle("orders", true) })
		require.Equal(s, []string{"dying", "earlier", "dying", "earlier"}, values(s.T, s.cl, "orders.dlq"))
	}
	testenv.Run(t, func(t *testing.T) {
		var blocked atomic.Bool
		s := standaloneSite(t, func(op vfs.Op) error {
			if blocked.Load() && strings.HasPrefix(op.Name, "topics/orders.dlq.") && strings.HasSuffix(op.Name, ".wal") && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
				return syscall.ENOSPC
			}
			return nil
		})
		made(t, s.cl, "orders.dlq", partitions(1))
		test(s, func(f func()) {
			blocked.Store(true)
			f()
			blocked.Store(false)
			testenv.Sleep(5 * time.Second)
		}, s.backUp)
	})
	soak.Exhaustive(t)
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		made(t, s.cl, "orders.dlq", partitions(1), protocol.Setting{ID: protocol.SettingReplicas, Value: 1})
		test(s, func(f func()) {
			holder := s.cluster.Leader("orders.dlq", 0)
			holder.Kill()
			f()
			testenv.Sleep(15 * time.Second)
			holder.Start()
			testenv.Sleep(15 * time.Second)
		}, func() []byte {
			file := filepath.Join(t.TempDir(), "orders.tar")
			_, err := backUpCluster(t, s.cl, file, Options{Topics: []string{"orders"}}, func() {})
			require.NoError(t, err)
			archive, err := os.ReadFile(file)
			require.NoError(t, err)
			return archive
		})
	})
}
