package integration

import (
	"bytes"
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// scannerSite is a site with short steps, whose reads of the log can be stalled or made to fail.
type scannerSite struct {
	*chunkSite
	stalled   atomic.Pointer[chan struct{}] // the next read waits for it
	failReads atomic.Bool
	segment   atomic.Pointer[string] // that was read last
}

func onScannerSite(t *testing.T, nodes int, topic []client.TopicOption, test func(s *scannerSite)) {
	testenv.Run(t, func(t *testing.T) {
		s := &scannerSite{chunkSite: &chunkSite{site: &site{T: t}}}
		o := clustertest.Options{Nodes: nodes, Standalone: nodes == 1, Fault: s.onRead, Broker: func(o *broker.Options) {
			o.CheckpointBytes, o.JournalBytes, o.Upkeep = 1024, -1, -1
		}}
		if o.Standalone {
			s.Cluster = clustertest.New(t, o)
			s.NewNode().Start()
		} else {
			s.Cluster = clustertest.Start(t, o)
		}
		s.cl = s.Client()
		_, err := s.cl.EnsureTopic(t.Context(), "t", topic...)
		require.NoError(t, err)
		s.producer, err = s.cl.NewProducer()
		require.NoError(t, err)
		test(s)
		require.NoError(t, s.producer.Close(t.Context()))
	})
}

func (s *scannerSite) onRead(_ *clustertest.Node, op vfs.Op) error {
	if op.Kind != vfs.OpRead || !strings.HasSuffix(op.Name, ".wal") {
		return nil
	}
	s.segment.Store(&op.Name)
	if stalled := s.stalled.Swap(nil); stalled != nil {
		<-*stalled
	}
	if s.failReads.Load() {
		return syscall.EMFILE
	}
	return nil
}

// stallAt publishes an event, and stops the background scanner while it reads that.
func (s *scannerSite) stallAt(kind string) (resume func()) {
	synctest.Wait()
	stalled := make(chan struct{})
	s.stalled.Store(&stalled)
	s.sendEvents(kind)
	synctest.Wait()
	require.Nil(s, s.stalled.Load())
	return sync.OnceFunc(func() {
		close(stalled)
		synctest.Wait()
	})
}

// sendFiller publishes messages without headers, of which each takes a step.
func (s *scannerSite) sendFiller(n int) {
	for range n {
		s.send(client.Message{Key: []byte("filler"), Value: make([]byte, 16<<10)})
	}
}

func TestAScanIsDiscardedIfItsQueueChanges(t *testing.T) {
	for name, change := range map[string]func(*scannerSite){
		"filter": func(s *scannerSite) {
			live, _, generation := s.part().Subscriptions()
			r := live[generation]
			r.Action, r.Spec.Match = protocol.SubscriptionAltered, "type=b"
			_, err := s.part().ApplySubscription(&r)
			require.NoError(s, err)
		},
		"removal": func(s *scannerSite) {
			require.NoError(s, s.cl.DeleteSubscription(s.Context(), "t", "q"))
			s.queue(client.Match("type=b"))
		},
		"rebuild": func(s *scannerSite) {
			require.NoError(s, s.part().Inspect().Rebuild())
			_, err := s.cl.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=b"})
			require.NoError(s, err)
		},
	} {
		onScannerSite(t, 1, nil, func(s *scannerSite) {
			s.queue(client.Match("type=a"))
			resume := s.stallAt("b")
			defer resume()
			change(s)
			resume()
			require.Equal(s, []string{"b"}, s.received(), name)
		})
	}
}

func TestCancelAndPurgeExamineTheirRange(t *testing.T) {
	onScannerSite(t, 1, nil, func(s *scannerSite) {
		q := s.queue(client.Match("type=a"))
		resume := s.stallAt("a")
		defer resume()
		s.sendFiller(10)
		status, err := q.Cancel(s.Context(), s.send(event("a")).Job())
		require.NoError(s, err)
		require.Equal(s, protocol.StateCancelled, status.State)

		s.sendFiller(10)
		s.sendEvents("a", "x")
		purged, err := s.cl.PurgeSubscription(s.Context(), "t", "q")
		require.NoError(s, err)
		require.EqualValues(s, 2, purged)
		resume()
		require.Empty(s, s.received())
	})
}

func TestAWaitEndsWhenItsJobIsFiltered(t *testing.T) {
	onScannerSite(t, 1, nil, func(s *scannerSite) {
		q := s.queue(client.Match("type=a"))
		resume := s.stallAt("x")
		defer resume()
		s.sendFiller(10)
		job := s.send(event("x")).Job()
		var filtered atomic.Bool
		go func() {
			status, err := q.Wait(s.Context(), job)
			filtered.Store(err == nil && status.Filtered)
		}()
		testenv.Sleep(time.Second)
		require.False(s, filtered.Load())
		resume()
		testenv.Sleep(2 * time.Second)
		require.True(s, filtered.Load())
	})
}

func TestLatestWaitsForTheFilter(t *testing.T) {
	onScannerSite(t, 1, nil, func(s *scannerSite) {
		q := s.queue(client.Match("type=v*"), client.Latest())
		resume := s.stallAt("v1")
		defer resume()
		s.sendFiller(20)
		s.sendEvents("v2")
		s.sendFiller(2)
		ran := startWorkers(s.T, q, 1, func(_ context.Context, d *client.Delivery) error {
			if string(d.Value) != "v2" {
				s.Errorf("%s ran", d.Value)
			}
			return nil
		})
		testenv.Sleep(time.Second)
		require.Equal(s, activity.Measuring, s.queueActivity().State)
		resume()
		require.EqualValues(s, 1, ran.Load())
	})
}

func TestAFilterRetriesAfterDiskErrors(t *testing.T) {
	onScannerSite(t, 1, nil, func(s *scannerSite) {
		ran := startWorkers(s.T, s.queue(client.Match("type=a")), 1, nil)
		synctest.Wait()
		s.failReads.Store(true)
		s.sendEvents("x", "a")
		testenv.Sleep(3 * time.Second)
		require.Equal(s, activity.Stalled, s.queueActivity().State)
		require.EqualValues(s, 2, s.queueActivity().Unexamined)
		s.failReads.Store(false)
		testenv.Sleep(3 * time.Second)
		require.EqualValues(s, 1, ran.Load())
	})
}

func TestATrimPassesUnexaminedMessages(t *testing.T) {
	onScannerSite(t, 1, []client.TopicOption{client.TopicSegmentBytes(64 << 10)}, func(s *scannerSite) {
		s.queue(client.Match("type=a"))
		resume := s.stallAt("a")
		defer resume()
		s.sendFiller(20)
		_, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.At(15), false)
		require.NoError(s, err)
		require.NotZero(s, s.part().PartLog().Start())
		s.sendEvents("a")
		resume()
		require.Equal(s, []string{"a"}, s.received())
		jobs := s.queueActivity().LastMinute.Jobs
		require.Equal(s, jobs.Added, jobs.Removed)
		before := s.counts()
		s.restart()
		require.Equal(s, before, s.counts())
	})
}

func TestRetainKeepsUnexaminedMessages(t *testing.T) {
	onScannerSite(t, 1, []client.TopicOption{client.TopicSegmentBytes(64 << 10), client.TopicRetention(time.Hour)}, func(s *scannerSite) {
		s.queue(client.Match("type=a"), client.Retain())
		resume := s.stallAt("x")
		defer resume()
		s.sendFiller(20)
		s.sendEvents("a")
		s.sendFiller(20)
		flowSite{chunkSite: s.chunkSite}.pass(4 * time.Hour)
		resume()
		flowSite{chunkSite: s.chunkSite}.pass(4 * time.Hour)
		require.NotZero(s, s.part().PartLog().Start(), "filtered messages hold nothing")
		require.Equal(s, []string{"a"}, s.received())
	})
}

func TestMatchesExpireOnceTheyAreExamined(t *testing.T) {
	onScannerSite(t, 1, []client.TopicOption{client.TopicTTL(time.Second)}, func(s *scannerSite) {
		s.queue(client.Match("type=a"))
		resume := s.stallAt("x")
		defer resume()
		s.sendFiller(10)
		s.sendEvents("a")
		testenv.Sleep(2 * time.Second)
		s.counts()
		resume()
		require.Equal(s, protocol.QueueCounts{Accepted: 12, Expired: 1}, s.counts())
	})
}

func TestMessagesWithoutAMatchDoNotFillTheBacklog(t *testing.T) {
	onScannerSite(t, 1, nil, func(s *scannerSite) {
		s.queue(client.Match("type=a"))
		require.NoError(s, s.cl.PauseSubscription(s.Context(), "t", "q"))
		s.sendEvents("a", "x", "x")
		synctest.Wait()
		backlog, _ := s.part().Backlog(nil)
		require.EqualValues(s, 1, backlog.Messages)
	})
}

func TestDamagePassesAFilterUnlessAReplicaHasTheFrame(t *testing.T) {
	for nodes, dead := range map[int]uint64{1: 1, 3: 0} {
		onScannerSite(t, nodes, nil, func(s *scannerSite) {
			s.sendEvents("a", "damaged", "x", "a")
			testenv.Sleep(time.Second)
			_, err := s.part().Log().ReadFrame(1, nil)
			require.NoError(s, err)
			file, err := s.leader().Disk.OpenWrite(*s.segment.Load())
			require.NoError(s, err)
			content := make([]byte, 4096)
			_, _ = file.ReadAt(content, 0) // the file may be shorter
			_, err = file.WriteAt([]byte("?"), int64(bytes.Index(content, []byte("damaged"))))
			require.NoError(s, err)
			require.NoError(s, file.Close())

			s.queue(client.Match("type=a"))
			testenv.Sleep(30 * time.Second)
			ran := startWorkers(s.T, s.queue(), 1, nil)
			testenv.Sleep(30 * time.Second)
			require.EqualValues(s, 2, ran.Load())
			require.Equal(s, dead, s.counts().Dead)
		})
	}
}

func TestAFilterReadsCompressedAndCompactedFrames(t *testing.T) {
	topic := []client.TopicOption{client.TopicSegmentBytes(64 << 10), client.TopicCleanup(protocol.CleanupCompact), client.TopicCompress(true)}
	onScannerSite(t, 1, topic, func(s *scannerSite) {
		for kind := range strings.SplitSeq(strings.Repeat("axby", 500), "") {
			m := event(kind)
			m.Key = m.Value
			require.NoError(s, s.producer.Async(m, nil))
		}
		require.NoError(s, s.producer.Flush(s.Context()))
		s.sendFiller(60)
		s.queue(client.Match("type=a,b"))
		testenv.Sleep(time.Second)
		require.EqualValues(s, 1000, s.counts().Ready)

		require.NoError(s, s.cl.DeleteSubscription(s.Context(), "t", "q"))
		started, err := s.cl.CompactTopic(s.Context(), "t", 0)
		require.NoError(s, err)
		_, err = s.cl.AwaitCompaction(s.Context(), "t", started, nil)
		require.NoError(s, err)
		s.queue(client.Match("type=a,b"))
		require.Equal(s, []string{"a", "b"}, s.received())
	})
}
