package monitoring

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	status "github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/diagnosis/monitor"
	"github.com/millrace-mq/millrace/broker/group/coordinator"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// sick is a broker in memory with a server in front of it that may say of itself what the test wants.
type sick struct {
	*fixture
	broker *broker.Broker
	server *server.Server
	beat   atomic.Int64 // ns; 0 = as it is
	now    atomic.Int64
	passed atomic.Int64
}

func (s *sick) Stats() []protocol.Stat      { return s.server.Stats() }
func (s *sick) Groups() *coordinator.Groups { return s.server.Groups() }
func (s *sick) Monitor() *monitor.Monitor   { return nil }
func (s *sick) Beat() time.Duration {
	if n := s.beat.Load(); n != 0 {
		return time.Duration(n)
	}
	return s.server.Beat()
}

// fallSick opens a broker on a disk.
func fallSick(t *testing.T, disk vfs.FS) *sick {
	t.Helper()
	s := &sick{fixture: begin(t, Options{Detail: true})}
	s.now.Store(1_800_000_000_000_000_000)
	b, err := broker.Open(broker.Options{FS: disk, Now: s.now.Load, Elapsed: s.passed.Load, Meters: s.meters})
	require.NoError(t, err)
	s.broker, s.server = b, server.New(b, server.Options{Meters: s.meters})
	s.Attach(b, s)
	t.Cleanup(func() {
		s.Detach()
		require.NoError(t, s.server.Close())
		_ = b.Close() // of a disk that failed it is an error
	})
	return s
}

// problems asks and returns what is wrong.
func (s *sick) problems() []Problem {
	s.t.Helper()
	code, body := s.get("/healthz")
	var h health
	require.NoError(s.t, json.Unmarshal([]byte(body), &h))
	require.Equal(s.t, len(h.Problems) > 0, code == 503, body)
	require.Equal(s.t, len(h.Problems) > 0, h.Status == "unwell", body)
	return h.Problems
}

func (s *sick) require(check string, parts ...string) {
	s.t.Helper()
	list := s.problems()
	require.Len(s.t, list, 1)
	require.Equal(s.t, check, list[0].Check)
	for _, part := range parts {
		require.Contains(s.t, list[0].Text, part)
	}
}

// publish appends one batch to a partition.
func publish(p *broker.Partition, sync bool) error {
	var batch protocol.Batch
	if err := batch.Add(nil, []byte("value"), nil); err != nil {
		return err
	}
	run, err := protocol.CheckRun(append([]byte(nil), batch.Seal()...), protocol.DefaultMessageBytes)
	if err == nil {
		_, err = p.Append([]storage.Entry{{Run: run}}, sync)
	}
	return err
}

func TestHealthSaysThatADiskFailedAndWhere(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var broken atomic.Bool
		s := fallSick(t, vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if broken.Load() && op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".wal") {
				return errors.New("the disk is on fire")
			}
			return nil
		}))
		topic, err := s.broker.Create("orders", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 12}})
		require.NoError(t, err)
		require.Empty(t, s.problems())
		broken.Store(true)
		require.NoError(t, publish(topic.Partitions()[3], true))
		synctest.Wait()
		s.require("storage", "orders/3 takes no messages", "the disk is on fire")
		s.requireValue(s.numbers("/metrics"), 1, "millrace_storage_failures_total")
		s.requireValue(s.numbers("/metrics"), 1, "millrace_partitions_read_only")
		for _, p := range topic.Partitions() {
			_ = publish(p, true) // the one that failed refuses it
		}
		synctest.Wait()
		problems := s.problems()
		require.Len(t, problems, status.MaxNamed+1)
		require.Equal(t, "2 more partitions take no messages", problems[status.MaxNamed].Text)
	})
}

func TestHealthSaysThatTheDiskIsFull(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		disk := vfs.NewMem()
		s := fallSick(t, disk)
		disk.SetSpace(1000, 1<<30)
		testenv.Sleep(5 * time.Second) // free space is checked periodically
		s.require("disk", "the disk is full", "1000 bytes are free")
		s.requireValue(s.numbers("/metrics"), 1, "millrace_storage_read_only")
		s.requireValue(s.numbers("/metrics"), 1000, "millrace_storage_free_bytes")
	})
}

func TestHealthSaysThatTheClockIsAhead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := fallSick(t, vfs.NewMem())
		s.now.Add(int64(2 * time.Hour))
		s.require("clock", "ahead")
		s.passed.Add(int64(2 * time.Hour))
		require.Empty(t, s.problems())
	})
}

func TestStuckProcessIsNeitherAliveNorWell(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := fallSick(t, vfs.NewMem())
		s.beat.Store(int64(maxBeat + time.Second))
		s.require("process", "11s ago")
		code, body := s.get("/livez")
		require.Equal(t, 503, code)
		require.Contains(t, body, "stuck")
		s.Drain() // the clock of the connections may stop before the broker does
		code, _ = s.get("/livez")
		require.Equal(t, 200, code)
	})
}

// stuckDisk is a disk on which a kind of operation does not end before it is let go.
type stuckDisk struct {
	vfs.FS
	kind  atomic.Uint32
	begun chan struct{}
	free  chan struct{}
}

func stick(kind vfs.OpKind) *stuckDisk {
	d := &stuckDisk{begun: make(chan struct{}, 100), free: make(chan struct{})}
	d.FS = vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if d.kind.Load() == uint32(kind)+1 && op.Kind == kind && strings.HasSuffix(op.Name, ".wal") {
			d.begun <- struct{}{}
			<-d.free
		}
		return nil
	})
	return d
}

func TestFlushThatDoesNotEndIsTold(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		disk := stick(vfs.OpSync)
		s := fallSick(t, disk)
		topic, err := s.broker.Create("orders", nil)
		require.NoError(t, err)
		disk.kind.Store(uint32(vfs.OpSync) + 1)
		require.NoError(t, publish(topic.Partitions()[0], true))
		<-disk.begun
		s.now.Add(int64(7 * time.Second))
		s.passed.Add(int64(7 * time.Second))
		s.require("flush", "running for 7s")
		s.requireValue(s.numbers("/metrics"), 7, "millrace_storage_fsync_running_seconds")
		disk.kind.Store(0)
		close(disk.free)
		synctest.Wait()
		require.Empty(t, s.problems())
	})
}

// A disk that does not answer must not keep the numbers that tell so.
func TestNumbersDoNotWaitForAnAppendThatDoesNotEnd(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		disk := stick(vfs.OpWritev)
		s := fallSick(t, disk)
		topic, err := s.broker.Create("emails", nil)
		require.NoError(t, err)
		p := topic.Partitions()[0]
		require.NoError(t, publish(p, true))
		synctest.Wait() // the flush makes the record visible
		batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(s.now.Load() + int64(time.Hour))}}
		require.NoError(t, batch.Add(nil, []byte("later"), nil))
		run, err := protocol.CheckRun(append([]byte(nil), batch.Seal()...), protocol.DefaultMessageBytes)
		require.NoError(t, err)
		disk.kind.Store(uint32(vfs.OpWritev) + 1)
		done := make(chan error, 1)
		go func() {
			_, _, err := p.Schedule(run, false)
			done <- err
		}()
		<-disk.begun
		text := s.numbers("/metrics")
		s.requireValue(text, 1, "millrace_metrics_skipped_partitions")
		s.requireValue(text, 1, "millrace_topic_log_end_offset", "topic", "emails")
		require.Empty(t, s.problems())
		disk.kind.Store(0)
		close(disk.free)
		require.NoError(t, <-done)
		text = s.numbers("/metrics")
		s.requireValue(text, 0, "millrace_metrics_skipped_partitions")
		s.requireValue(text, 1, "millrace_delay_scheduled", "topic", "emails")
	})
}

func TestRetentionIsCountedByItsReason(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := fallSick(t, vfs.NewMem())
		small := uint64(64 << 10)
		aged, err := s.broker.Create("aged", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(time.Hour / time.Millisecond)}, {ID: protocol.SettingSegmentBytes, Value: small}})
		require.NoError(t, err)
		large, err := s.broker.Create("large", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 0}, {ID: protocol.SettingRetentionBytes, Value: 2 * small}, {ID: protocol.SettingSegmentBytes, Value: small}})
		require.NoError(t, err)
		for range 4000 {
			require.NoError(t, publish(aged.Partitions()[0], false))
			require.NoError(t, publish(large.Partitions()[0], false))
		}
		before := large.Partitions()[0].PartLog().Info().Bytes
		s.broker.Tend(t.Context())
		s.broker.Tend(t.Context())
		text := s.numbers("/metrics")
		s.requireValue(text, float64(before-large.Partitions()[0].PartLog().Info().Bytes), "millrace_retention_deleted_bytes_total", "reason", "size")
		require.Greater(t, text.Value("millrace_retention_deleted_bytes_total", "reason", "size"), float64(small))
		s.requireValue(text, 0, "millrace_retention_deleted_bytes_total", "reason", "age")
		bySize := text.Value("millrace_storage_segments_deleted_total", "reason", "size")
		s.now.Add(int64(2 * time.Hour))
		s.passed.Add(int64(2 * time.Hour))
		s.broker.Tend(t.Context())
		s.broker.Tend(t.Context())
		text = s.numbers("/metrics")
		require.Greater(t, text.Value("millrace_retention_deleted_bytes_total", "reason", "age"), float64(small))
		s.requireValue(text, bySize, "millrace_storage_segments_deleted_total", "reason", "size")
	})
}

// manyTopics makes a broker in memory with so many topics, each with a group that lags.
func manyTopics(t testing.TB, n int) (*broker.Broker, *server.Server) {
	t.Helper()
	b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }})
	require.NoError(t, err)
	srv := server.New(b, server.Options{})
	t.Cleanup(func() {
		require.NoError(t, srv.Close())
		require.NoError(t, b.Close())
	})
	for i := range n {
		topic, err := b.Create(fmt.Sprintf("a-topic-of-many-%05d", i), protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}})
		require.NoError(t, err)
		p := topic.Partitions()[0]
		require.NoError(t, publish(p, false))
		require.NoError(t, p.Groups().Commit(t.Context(), "billing", 0))
	}
	return b, srv
}

func TestManyTopicsMakeASmallAnswer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const topics = 2000
		b, srv := manyTopics(t, topics)
		s := begin(t, Options{MaxSeries: 6000})
		s.Attach(b, srv)
		t.Cleanup(s.Detach)
		code, body := s.get("/metrics")
		require.Equal(t, 200, code)
		require.Less(t, len(body), 128<<10, "all together do not grow with their number")
		text := s.numbers("/metrics")
		s.requireValue(text, topics, "millrace_topic_partitions")
		s.requireValue(text, topics, "millrace_group_lag_records")
		_, body = s.get("/metrics?detail=topic")
		require.Less(t, len(body), 6000*120+128<<10, "a cap of series is a cap of bytes")
		text = s.numbers("/metrics?detail=topic")
		shown := float64(6000 / (seriesOfTopic + seriesOfGroup))
		require.Len(t, text["millrace_topic_partitions"].Samples, int(shown))
		s.requireValue(text, (topics-shown)*(seriesOfTopic+seriesOfGroup), "millrace_metrics_dropped_series")
		require.False(t, math.IsNaN(text.Value("millrace_group_lag_records", "group", "billing", "topic", "a-topic-of-many-00000")))
	})
}

// BenchmarkScrape10000Topics: what a scrape of 10,000 topics with a group each costs.
func BenchmarkScrape10000Topics(b *testing.B) {
	br, srv := manyTopics(b, 10_000)
	for _, detail := range []bool{false, true} {
		b.Run(fmt.Sprintf("detail=%t", detail), func(b *testing.B) {
			s := &Server{options: Options{MaxSeries: 20_000}, began: time.Now()}
			s.Attach(br, srv)
			sc := newScrape()
			b.ReportAllocs()
			for range b.N {
				if err := sc.build(s, wanted{detail: detail, series: 20_000}); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(sc.out.Len()), "bytes")
			b.ReportMetric(float64(sc.w.Series()), "series")
		})
	}
}

func TestHealthNamesAQueueThatHoldsBackCompaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := fallSick(t, vfs.NewMem())
		s.Attach(s.broker, s.server) // it has the monitor
		topic, err := s.broker.Create("users", protocol.TopicSettings{
			{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, {ID: protocol.SettingMaxCompactionLag, Value: 1000}})
		require.NoError(t, err)
		_, err = s.broker.CreateSubscription(t.Context(), "users", &protocol.SubscriptionSpec{Name: "mailer"}, 0)
		require.NoError(t, err)
		require.NoError(t, publish(topic.Partitions()[0], true))
		synctest.Wait()
		s.now.Add(int64(time.Minute))
		s.passed.Add(int64(time.Minute))
		s.broker.Tend(t.Context())
		code, body := s.get("/healthz")
		require.Equal(t, 200, code)
		require.Contains(t, body, "queue mailer holds back the compaction of topic users")
	})
}
