package integration

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// storedValues returns the messages that partition 0 of "t" has, also before its start, by reading each at its address.
func (s *site) storedValues() (values []string) {
	s.Helper()
	var offsets []uint64
	for offset := range s.servedPartition().Log().Visible().Offset {
		offsets = append(offsets, offset)
	}
	require.NoError(s, jobs.ReadAt(s.Context(), s.cl, "t", 0, offsets, func(_ int, r *client.Record) error {
		if r != nil {
			values = append(values, string(r.Value))
		}
		return nil
	}))
	return values
}

// readFrom returns the offsets that a reader of "t" gets, and the offset at which an error tells it to continue, or 0.
func (s *site) readFrom(from protocol.Position, options ...client.ReadOption) (got []uint64, resume uint64) {
	s.Helper()
	for r, err := range s.cl.Read(s.Context(), "t", append(options, client.OfPartition(0), client.From(from), client.Until(protocol.End))...) {
		if err != nil {
			require.ErrorIs(s, err, protocol.OffsetOutOfRange)
			return got, protocol.AsError(err).From
		}
		got = append(got, r.Offset)
	}
	return got, 0
}

// missedByGroup runs a member until it gets the message "new", and returns the ranges that it is told of before.
func (s *site) missedByGroup(name string) (missed []string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	g, err := s.cl.JoinGroup(name, []string{"t"})
	require.NoError(s, err)
	for b, err := range g.Batches(ctx) {
		if removed, ok := errors.AsType[*client.RemovedError](err); ok {
			missed = append(missed, fmt.Sprintf("%d: %d to %d", removed.Partition, removed.From, removed.To))
			continue
		}
		require.NoError(s, err)
		for r := range b.Records() {
			if string(r.Value) == "new" {
				require.NoError(s, b.Commit(ctx))
				testenv.Sleep(time.Second) // the member subscribes to its other partitions
				return missed
			}
		}
	}
	require.Fail(s, "the group has not reached the newest message")
	return nil
}

func (s *site) diagnosisOfGroup(name string) string {
	var a activity.GroupActivity
	require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpGroupActivity, name, nil, &a))
	return a.Diagnosis
}

// finishAllBut takes n jobs, and acks all but the first few, which it puts off for days.
func (s *site) finishAllBut(q *client.Queue, n int, few uint64) {
	s.handle(q, n, func(d *client.Delivery) error {
		if d.Offset < few {
			return d.Snooze(s.Context(), 100*time.Hour, "")
		}
		return d.Ack(s.Context())
	})
}

// thinnedJobs is how many old messages withThinnedTopic publishes.
const thinnedJobs = 40

// withThinnedTopic runs a test after the retention has passed for some jobs, of which those at the offsets 0, 1, 2, 5 and
// 6 are unfinished. The first two have a frame each, and the others share one. The group "idle" is at offset 1, and one
// new message follows.
func withThinnedTopic(t *testing.T, nodes int, test func(s *site)) {
	const retention = 2 * round
	onClusterWith(t, clustertest.Options{Nodes: nodes}, []client.TopicOption{client.TopicRetention(retention)}, func(s *site) {
		q := s.queue()
		s.sendVersions(0, 2)
		p, err := s.cl.NewProducer(client.Linger(time.Second))
		require.NoError(s, err)
		for i := 2; i < thinnedJobs; i++ {
			p.Async(client.Message{Topic: "t", Value: fmt.Append(nil, i)}, nil)
		}
		require.NoError(s, p.Close(s.Context()))
		require.NoError(s, s.servedPartition().Groups().Commit(s.Context(), "idle", 1))
		s.handle(q, thinnedJobs, func(d *client.Delivery) error {
			if d.Offset < 3 || d.Offset == 5 || d.Offset == 6 {
				return d.Snooze(s.Context(), time.Hour, "")
			}
			return d.Ack(s.Context())
		})
		testenv.Sleep(10 * retention)
		s.alter(protocol.SettingRetention, uint64(time.Hour.Milliseconds()))
		s.send(client.Message{Value: []byte("new")})
		test(s)
	})
}

func (s *site) requireToldOfGaps(options ...client.ReadOption) {
	s.Helper()
	for from, want := range map[uint64][]uint64{0: {0, 1, 2}, 2: {2}, 3: nil, 5: {5, 6}, 6: {6}, thinnedJobs - 1: nil} {
		got, resume := s.readFrom(protocol.At(from), options...)
		require.Equal(s, want, got, "from %d", from)
		require.EqualValues(s, thinnedJobs, resume, "from %d", from)
	}
	for _, from := range []protocol.Position{protocol.Start, protocol.Last(100), protocol.Since(time.Unix(1, 0))} {
		got, resume := s.readFrom(from, options...)
		require.Equal(s, []uint64{thinnedJobs}, got)
		require.Zero(s, resume)
	}
}

// Guarantee: retention keeps only what is needed, and tells readers what it removed.
func TestReadersAreToldOfTheGapsAroundOldJobs(t *testing.T) {
	withThinnedTopic(t, 1, func(s *site) {
		require.Equal(s, []string{"0", "1", "2", "5", "6", "new"}, s.storedValues())
		s.requireToldOfGaps()
		all, _ := s.readFrom(protocol.Start, client.IncludeDeleted())
		require.Equal(s, []uint64{0, 1, 2, 5, 6, thinnedJobs}, all)
		earliest, err := s.cl.Offsets(s.Context(), "t", protocol.Start)
		require.NoError(s, err)
		require.EqualValues(s, thinnedJobs, earliest[0].Offset, "where a Kafka consumer continues")
		require.Contains(s, s.diagnosisOfGroup("idle"), fmt.Sprint(thinnedJobs-1))
		require.Equal(s, []string{"0: 3 to 40"}, s.missedByGroup("idle"))
		require.Empty(s, s.missedByGroup("fresh"))

		s.alter(protocol.SettingCleanup, uint64(protocol.CleanupCompact))
		s.restartAll()
		s.requireToldOfGaps()
	})
}

// Guarantee: retention keeps only what is needed, and tells readers what it removed.
func TestEveryReplicaTellsOfTheGapsAroundOldJobs(t *testing.T) {
	withThinnedTopic(t, 3, func(s *site) {
		for _, n := range s.Nodes {
			s.cl = n.Client()
			s.requireToldOfGaps(client.FromFollower())
		}
		for _, n := range s.Nodes {
			s.Transfer("t", 0, n)
			s.requireToldOfGaps()
		}
	})
}

func TestAReaderThatAThinningOvertakesIsTold(t *testing.T) {
	const retention, messages = 2 * round, 40
	onClusterWith(t, clustertest.Options{Nodes: 1}, []client.TopicOption{client.TopicRetention(retention)}, func(s *site) {
		q := s.queue()
		s.publishPadded(messages, 50_000)
		s.finishAllBut(q, messages, 1)
		var next uint64
		for r, err := range s.cl.Read(s.Context(), "t", client.From(protocol.Start), client.Until(protocol.End), client.CreditBytes(64<<10)) {
			if err != nil {
				require.ErrorIs(s, err, protocol.OffsetOutOfRange)
				require.Equal(s, next, protocol.AsError(err).Actual)
				return
			}
			if next++; r.Offset == 0 {
				testenv.Sleep(10 * retention)
			}
		}
		require.Fail(s, "the read has ended without an error", "after %d messages", next)
	})
}

func TestAQueueWithoutRetainReportsWhatAThinningTakes(t *testing.T) {
	const retention, messages = 2 * round, 8
	onClusterWith(t, clustertest.Options{Nodes: 1}, []client.TopicOption{client.TopicRetention(retention)}, func(s *site) {
		q := s.queue()
		idle := protocol.SubscriptionSpec{Name: "idle", From: protocol.Start, Settings: []protocol.Setting{{ID: protocol.SettingRetain, Value: 0}}}
		_, err := s.cl.CreateSubscription(s.Context(), "t", idle, true)
		require.NoError(s, err)
		s.sendVersions(0, messages)
		s.finishAllBut(q, messages, 1)
		testenv.Sleep(10 * retention)
		require.Equal(s, []string{"0"}, s.storedValues())
		s.queueOf(s.cl, "created-afterwards")
		testenv.Sleep(2 * round)
		require.EqualValues(s, messages-1, s.Nodes[0].Broker.Runtime().Counts.ExpiredRetention.Load())
	})
}

// Guarantee: retention keeps only what is needed, and tells readers what it removed.
func TestAnOpenBatchKeepsOnlyItsOwnJobs(t *testing.T) {
	onFlowSite(t, 1, client.Retain(), func(s flowSite) {
		s.enqueue("a", step("first"))
		s.take("a", "first", batching(step("one"), step("slow")))
		s.take("a", "one", func(ctx context.Context, d *client.Delivery) error { return d.AckWithResult(ctx, "early") })
		s.take("a", "slow", func(ctx context.Context, d *client.Delivery) error { return d.Snooze(ctx, 5*time.Hour, "") })
		s.fill("a")
		s.pass(4 * time.Hour)
		s.requireThinned("a")

		s.pass(2 * time.Hour)
		s.take("a", "slow", func(ctx context.Context, d *client.Delivery) error { return d.AckWithResult(ctx, "late") })
		var results []string
		s.take("a", "callback", func(ctx context.Context, d *client.Delivery) error {
			for part, err := range d.Parts(ctx) {
				require.NoError(s, err)
				results = append(results, part.Result)
			}
			return d.Ack(ctx)
		})
		require.Equal(s, []string{"early", "late"}, results)
		s.requireFreed()
	})
}

// Guarantee: retention keeps only what is needed, and tells readers what it removed.
func TestFinishingABacklogFreesFullDisksWithinAMinute(t *testing.T) {
	const messages, size = 100, 30_000
	for name, unfinished := range map[string]uint64{"all jobs": 0, "all but the first": 1, "half of them": messages / 2} {
		t.Run(name, func(t *testing.T) {
			onSmallDisks(t, []client.TopicOption{client.TopicRetention(20 * time.Minute)}, func(s *site, fill func(*clustertest.Node)) {
				q := s.queue()
				s.publishPadded(messages, size)
				s.Advance(time.Hour)
				for _, n := range s.Nodes {
					fill(n)
				}
				s.finishAllBut(q, messages, unfinished)
				testenv.Sleep(time.Minute)
				for _, n := range s.Nodes {
					require.False(s, n.Broker.Health().DiskFull)
				}
				s.send(client.Message{Value: []byte(strings.Repeat("x", size))})
			})
		})
	}
}

func TestAGroupLearnsWhatItMissesWhereItHasReadNothing(t *testing.T) {
	onClusterWith(t, clustertest.Options{Nodes: 1}, []client.TopicOption{client.TopicPartitions(2)}, func(s *site) {
		s.send(client.Message{Value: []byte("new"), Partition: client.Partition(0)})
		require.Empty(s, s.missedByGroup("ledger"))
		for range 7 {
			s.send(client.Message{Partition: client.Partition(1)})
		}
		_, err := s.cl.TrimTopic(s.Context(), "t", 1, protocol.End, false)
		require.NoError(s, err)
		require.Contains(s, s.diagnosisOfGroup("ledger"), "7")
		s.send(client.Message{Value: []byte("new"), Partition: client.Partition(1)})
		require.Equal(s, []string{"1: 0 to 7"}, s.missedByGroup("ledger"))
	})
}

func TestAGroupLearnsWhatItMissesInAPartitionThatWasAdded(t *testing.T) {
	onClusterWith(t, clustertest.Options{Nodes: 1}, nil, func(s *site) {
		s.send(client.Message{Value: []byte("new")})
		require.Empty(s, s.missedByGroup("ledger"))
		s.alter(protocol.SettingPartitions, 2)
		for range 7 {
			s.send(client.Message{Partition: client.Partition(1)})
		}
		_, err := s.cl.TrimTopic(s.Context(), "t", 1, protocol.End, false)
		require.NoError(s, err)
		s.send(client.Message{Value: []byte("new"), Partition: client.Partition(1)})
		require.Equal(s, []string{"1: 0 to 7"}, s.missedByGroup("ledger"))
	})
}

func TestACommitDoesNotMakeOldMessagesLookYoung(t *testing.T) {
	for _, nodes := range soak.Layouts(1, 3) {
		onClusterWith(t, clustertest.Options{Nodes: nodes}, nil, func(s *site) {
			newest := func() uint64 {
				info, err := s.cl.DescribeTopic(s.Context(), "t")
				require.NoError(s, err)
				return info.Partitions[0].Newest
			}
			s.sendVersions(0, 20)
			published := newest()
			testenv.Sleep(3 * time.Minute)
			require.NoError(s, s.servedPartition().Groups().Commit(s.Context(), "g", 10))
			require.Equal(s, published, newest())

			s.alter(protocol.SettingRetention, uint64((2 * time.Minute).Milliseconds()))
			testenv.Sleep(2 * round)
			require.Empty(s, s.values("t"))
			require.Equal(s, published, newest())
		})
	}
}
