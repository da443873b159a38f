package monitoring

import (
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// lagging returns a broker with a group whose lag a scrape reads from the disk. From then on fault precedes each call.
func lagging(t *testing.T, fault func(vfs.Op) error) *sick {
	var on atomic.Bool
	s := fallSick(t, vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if on.Load() {
			return fault(op)
		}
		return nil
	}))
	topic, err := s.broker.Create("orders", nil)
	require.NoError(t, err)
	require.NoError(t, publish(topic.Partitions()[0], true))
	require.NoError(t, topic.Partitions()[0].Groups().Commit(t.Context(), "billing", 0))
	synctest.Wait()
	on.Store(true)
	return s
}

func TestStatusDoesNotWaitForABlockedDisk(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		free := make(chan struct{})
		unblock := sync.OnceFunc(func() { close(free) })
		defer unblock() // or a failure would hang in Close
		var reads atomic.Int32
		s := lagging(t, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead {
				reads.Add(1)
			}
			if op.Kind == vfs.OpRead || op.Kind == vfs.OpSpace {
				<-free
			}
			return nil
		})
		for range 3 {
			s.requireValue(s.numbers("/metrics"), 1, "millrace_metrics_skipped_partitions")
		}
		require.EqualValues(t, 1, reads.Load())
		testenv.Sleep(5 * time.Second)
		problems := s.problems()
		require.Len(t, problems, 2)
		require.Contains(t, problems[0].Text, "is blocked (read, for 7s)")
		require.Contains(t, problems[1].Text, "orders/0 is damaged")
		s.requireValue(s.numbers("/metrics"), 7, "millrace_storage_call_running_seconds")
		unblock()
		testenv.Sleep(2 * time.Second)
		require.Empty(t, s.problems())
		s.requireValue(s.numbers("/metrics"), 0, "millrace_metrics_skipped_partitions")
	})
}

func TestUnreadableSegmentIsDamage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := lagging(t, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".wal") {
				return syscall.EIO
			}
			return nil
		})
		s.numbers("/metrics")
		s.require("disk", "(read: input/output error)")
		require.NotContains(t, s.problems()[0].Text, "orders", "the topic may be hidden")
		testenv.Sleep(3 * time.Second)
		require.Contains(t, s.problems()[1].Text, "orders/0 is damaged: a segment cannot be read")
		s.requireValue(s.numbers("/metrics"), 1, "millrace_partitions_damaged")
	})
}
