package integration

import (
	"fmt"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestARedrivenJobThatCannotBeCheckedIsReportedUntilTheLogCanBeRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var failing atomic.Bool
		var firstSegment atomic.Pointer[string]
		fault := func(_ *clustertest.Node, op vfs.Op) error {
			if !strings.HasSuffix(op.Name, ".wal") || !strings.HasPrefix(path.Base(path.Dir(path.Dir(op.Name))), "t.") {
				return nil
			}
			firstSegment.CompareAndSwap(nil, &op.Name)
			if failing.Load() && op.Kind == vfs.OpRead && op.Name == *firstSegment.Load() {
				return syscall.ENOMEM
			}
			return nil
		}
		o := clustertest.Options{Standalone: true, Fault: fault, Broker: func(o *broker.Options) { o.JournalBytes = -1 }}
		s := &scannerSite{chunkSite: &chunkSite{site: &site{T: t, Cluster: clustertest.New(t, o)}}}
		node := s.NewNode()
		node.Start()
		s.cl = s.Client()
		_, err := s.cl.EnsureTopic(t.Context(), "t", client.TopicSegmentBytes(64<<10))
		require.NoError(t, err)
		s.producer, err = s.cl.NewProducer()
		require.NoError(t, err)
		defer func() { require.NoError(t, s.producer.Close(t.Context())) }()
		q := s.queue(client.Latest())
		s.sendEvents("poison")
		s.rejectPoison(q, 1)
		s.sendFiller(20)
		s.received()

		failing.Store(true)
		_, err = s.cl.Redrive(t.Context(), "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		require.Empty(t, s.received())
		testenv.Sleep(time.Minute)
		problems := func() string { return fmt.Sprint(node.Broker.Health().Findings) }
		require.Contains(t, problems(), "checking whether redriven jobs were replaced has failed")

		failing.Store(false)
		testenv.Sleep(time.Minute)
		require.Equal(t, []string{"poison"}, s.received())
		require.NotContains(t, problems(), "redriven")
	})
}
