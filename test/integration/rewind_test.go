package integration

import (
	"context"
	"flag"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var writeRewindsFixture = flag.Bool("write-rewinds-fixture", false, "replace "+rewindsFixture)

const rewindsFixture = "testdata/rewinds.tar.gz"

// withReplays is withRecoveries without the message that precedes a checkpoint.
func withReplays(t *testing.T, test func(s *chunkSite, interrupt func())) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		s.savesOnly = true
		test(s, interrupt)
	})
}

// rewind rewinds the queue q, and returns the result of its only partition.
func (s *site) rewind(to protocol.Position) client.Rewound {
	s.Helper()
	done, err := s.cl.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: "q", To: to})
	require.NoError(s, err)
	require.Len(s, done, 1)
	return done[0]
}

// handle passes the next n jobs of q to a function, which settles them.
func (s *site) handle(q *client.Queue, n int, settle func(*client.Delivery) error) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	for d, err := range q.Deliveries(ctx) {
		require.NoError(s, err)
		require.NoError(s, settle(d))
		if n--; n == 0 {
			return
		}
	}
	require.Zero(s, n, "jobs that never came")
}

func (s *site) statusAt(q *client.Queue, offset uint64) client.JobStatus {
	s.Helper()
	status, err := q.Status(s.Context(), client.JobAt(0, offset))
	require.NoError(s, err)
	return status
}

func TestARewindReplaysFromItsPositionAndKeepsEarlierJobs(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		q := s.queue()
		s.sendEvents("snoozed", "a", "b", "c")
		s.handle(q, 4, func(d *client.Delivery) error {
			if d.Offset == 0 {
				return d.Snooze(s.Context(), time.Hour, "")
			}
			return d.AckWithResult(s.Context(), "first")
		})
		preview, err := s.cl.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: "q", To: protocol.At(2), Preview: true})
		require.NoError(s, err)
		require.Equal(s, []client.Rewound{{From: 2, Messages: 2, Waiting: 1}}, preview)
		require.Zero(s, s.rewind(protocol.End).Messages)
		require.Empty(s, s.received())

		require.Equal(s, preview[0], s.rewind(protocol.At(2)))
		interrupt()
		require.Equal(s, protocol.StateReady, s.statusAt(q, 2).State)
		require.Equal(s, "first", s.statusAt(q, 1).Result)
		var offsets []uint64
		s.handle(q, 3, func(d *client.Delivery) error {
			offsets = append(offsets, d.Offset)
			require.EqualValues(s, 1, d.Attempt)
			return d.AckWithResult(s.Context(), "second")
		})
		require.Equal(s, []uint64{0, 2, 3}, offsets)
		interrupt()
		require.Empty(s, s.received())
		require.Equal(s, "first", s.statusAt(q, 1).Result)
		require.Equal(s, "second", s.statusAt(q, 2).Result)
		require.Equal(s, protocol.QueueCounts{Accepted: 7, Acked: 6}, s.counts())
	})
}

func TestARewindWaitsForRunningJobsAndReplaysThemInOrder(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		q := s.queue(client.Ordered())
		s.sendEvents("1", "2")
		runs, finish := make(chan string, 10), make(chan struct{})
		started := startWorkers(s.T, q, 4, func(_ context.Context, d *client.Delivery) error {
			if string(d.Value) == "2" {
				<-finish
			}
			runs <- string(d.Value)
			return nil
		})
		testenv.Sleep(time.Second)
		s.rewind(protocol.Start)
		interrupt()
		s.sendEvents("3")
		testenv.Sleep(time.Minute)
		before, diagnosis := started.Load(), s.queueActivity().Diagnosis
		close(finish)
		require.EqualValues(s, 2, before)
		require.Contains(s, diagnosis, "A rewind waits")
		testenv.Sleep(10 * time.Second)
		var order []string
		for len(runs) > 0 {
			order = append(order, <-runs)
		}
		require.Equal(s, []string{"1", "2", "1", "2", "3"}, order)
	})
}

func TestTheJobThatARewindWaitsForStaysCancelled(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		q := s.queue(client.Prefetch(1))
		job := s.send(step("long")).Job()
		next, stop := s.consume(q)
		next()
		s.rewind(protocol.Start)
		require.NoError(s, s.cl.PauseSubscription(s.Context(), "t", "q"))

		status, err := q.Cancel(s.Context(), job)
		require.NoError(s, err)
		require.Equal(s, protocol.StateCancelled, status.State)
		testenv.Sleep(10 * time.Second)
		require.Equal(s, protocol.StateCancelled, s.statusAt(q, 0).State)
		require.Zero(s, s.counts().Ready)
		stop()
	})
}

func TestARewindAppliesThePresentFilterAndPriorities(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		s.sendEvents("b.older")
		q, err := s.cl.Queue("t", "q", client.BeginAt(protocol.End), client.Match("type=a"))
		require.NoError(s, err)
		_, err = q.Ensure(s.Context())
		require.NoError(s, err)
		urgent := event("b.urgent")
		urgent.Lane = client.Critical
		s.sendEvents("a", "b.1")
		s.send(urgent)
		require.Equal(s, []string{"a"}, s.received())

		s.queue(client.Match("type=b.*"))
		s.rewind(protocol.Start)
		interrupt()
		require.Equal(s, []string{"b.urgent", "b.older", "b.1"}, s.received())
		interrupt()
		require.Empty(s, s.received())
		s.requireFiltered(s.queue(), 1)
		require.Equal(s, protocol.StateAcked, s.statusAt(s.queue(), 2).State)
	})
}

func TestALongReplayResumesItsBackfill(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		const jobs = 300
		q := s.queue()
		for i := range jobs {
			m := client.Message{Topic: "t", Value: []byte(strings.Repeat("x", 1000)), Lane: client.Low}
			if i == jobs-1 {
				m.Value, m.Lane = []byte("urgent"), client.Critical
			}
			s.send(m)
		}
		s.handle(q, 1, func(d *client.Delivery) error { return d.Then(s.Context(), event("finished step")) })
		require.Len(s, s.received(), jobs)
		s.send(event("parent"))
		s.handle(q, 1, func(d *client.Delivery) error { return d.Then(s.Context(), event("waiting step")) })
		s.rewind(protocol.Start)
		interrupt()
		got := s.received()
		require.Len(s, got, jobs+2)
		require.Equal(s, "urgent", got[0])
		require.Contains(s, got, "waiting step")
		require.NotContains(s, got, "finished step")
	})
}

func TestARewindLeavesAnOpenBatchAloneAndStartsAFinishedOneAgain(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		q := s.queue()
		startBatch := func(d *client.Delivery) error {
			require.Equal(s, "parent", string(d.Value))
			return d.Batch(s.Context(), []client.Message{event("part 1"), event("part 2")}, event("callback"))
		}
		s.sendEvents("parent")
		s.handle(q, 1, startBatch)
		s.handle(q, 2, func(d *client.Delivery) error {
			if string(d.Value) == "part 1" {
				return d.Snooze(s.Context(), time.Hour, "")
			}
			return d.Ack(s.Context())
		})
		s.rewind(protocol.Start)
		interrupt()
		require.Equal(s, []string{"part 1", "callback"}, s.received())

		s.rewind(protocol.Start)
		s.handle(q, 1, startBatch)
		interrupt()
		require.Equal(s, []string{"part 1", "part 2", "callback"}, s.received())
		status, err := q.Wait(s.Context(), client.JobAt(0, 0))
		require.NoError(s, err)
		require.EqualValues(s, 6, status.Offset, "the handle follows the new batch")
	})
}

func TestAReplayedJobThatDiesAgainGetsOneNewLetter(t *testing.T) {
	onChunkSite(t, 3, "", func(s *chunkSite) {
		q := s.queue()
		s.sendEvents("poison")
		reject := func(d *client.Delivery) error { return d.Dead(s.Context(), "bad") }
		s.handle(q, 1, reject)
		testenv.Sleep(time.Second)
		for letters := 2; letters <= 4; letters++ {
			s.rewind(protocol.Start)
			// A new leader does not know where the letters end, and the node of the letters is down when the job dies.
			holder := s.Leader("t.dlq", 0)
			s.Transfer("t", 0, s.Others(holder)[letters%2])
			s.handle(q, 1, func(d *client.Delivery) error {
				holder.Kill()
				return reject(d)
			})
			testenv.Sleep(20 * time.Second)
			holder.Start()
			s.Settle()
			require.Len(s, s.values("t.dlq"), letters)
		}
	})
}

func TestARedriveRunsAJobOnceThatHasAlsoDiedInAReplay(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		onFlowSite(t, nodes, client.Prefetch(1), func(s flowSite) {
			s.enqueue("a", step("twin"))
			s.enqueue("a", step("twin"))
			s.enqueue("b", step("twin"))
			s.take("b", "twin", dying)
			for _, endOfSecond := range []client.Handler{dying, succeeding} {
				s.take("a", "twin", dying)
				s.take("a", "twin", endOfSecond)
				testenv.Sleep(time.Second)
				require.EqualValues(s, 3, s.waitingLetters(), "one for each job")
				_, err := s.cl.RewindQueue(s.Context(), client.Rewind{Topic: "a", Queue: "q"})
				require.NoError(s, err)
			}
			s.take("a", "twin", dying)
			s.take("a", "twin", dying)
			s.redriveAll()
			require.Equal(s, []string{"twin", "twin"}, s.drain("a"))
			require.Equal(s, []string{"twin"}, s.drain("b"))
		})
	}
}

func TestReplayedHistoryDoesNotCountTowardMaxBacklog(t *testing.T) {
	const limit = 5
	replays := map[string]func(*chunkSite){
		"rewind": func(s *chunkSite) { s.rewind(protocol.Start) },
		"new queue": func(s *chunkSite) {
			_, err := s.cl.CreateSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "replay", From: protocol.At(0)}, false)
			require.NoError(s, err)
		},
	}
	for name, replay := range replays {
		t.Run(name, func(t *testing.T) {
			withReplays(t, func(s *chunkSite, interrupt func()) {
				backlog := func() uint64 {
					b, _ := s.part().Backlog(nil)
					return b.Largest
				}
				s.queue()
				for i := range 2 * limit {
					s.sendEvents(strconv.Itoa(i))
				}
				s.received()
				_, err := s.cl.EnsureTopic(s.Context(), "t", client.TopicMaxBacklog(limit))
				require.NoError(s, err)
				replay(s)
				interrupt()
				s.counts()
				require.Zero(s, backlog())
				s.sendEvents("new", "newer")
				require.EqualValues(s, 2, backlog())

				_, err = s.cl.CreateSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "default"}, false)
				require.NoError(s, err)
				require.EqualValues(s, 2*limit+2, backlog(), "with the default start, the older messages are waiting jobs")
			})
		})
	}
}

func TestABoundRewindIsAppliedOnceAndNotAfterANewerOne(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		s.queue()
		s.sendEvents("a", "b")
		s.received()
		bound, err := binding.Observe(s.Context(), raw.Of(s.cl), protocol.OpSubscriptionRewind, "t", "q")
		require.NoError(s, err)
		for _, want := range [][]string{{"b"}, nil} {
			_, err = s.cl.RewindQueue(bound, client.Rewind{Topic: "t", Queue: "q", To: protocol.At(1)})
			require.NoError(s, err)
			require.Equal(s, want, s.received())
			interrupt()
		}
		_, err = s.cl.RewindQueue(bound, client.Rewind{Topic: "t", Queue: "q", To: protocol.Start})
		require.ErrorIs(s, err, protocol.Fenced)
		require.Empty(s, s.received())
	})
}

func TestAnEarlierPurgeLeavesAReplayAlone(t *testing.T) {
	withReplays(t, func(s *chunkSite, interrupt func()) {
		s.queue()
		s.sendEvents("a", "b")
		bound, err := binding.Observe(s.Context(), raw.Of(s.cl), protocol.OpSubscriptionPurge, "t", "q")
		require.NoError(s, err)
		_, err = s.cl.PurgeSubscription(bound, "t", "q")
		require.NoError(s, err)
		s.rewind(protocol.Start)
		interrupt()
		_, err = s.cl.PurgeSubscription(bound, "t", "q")
		require.ErrorIs(s, err, protocol.Fenced)
		require.Equal(s, []string{"a", "b"}, s.received())

		s.rewind(protocol.Start)
		purged, err := s.cl.PurgeSubscription(s.Context(), "t", "q")
		require.NoError(s, err)
		require.EqualValues(s, 2, purged, "a later purge ends the replay")
	})
}

func TestRetainKeepsTheMessagesOfARewindThatWaits(t *testing.T) {
	const filler, retention = 20, time.Minute
	onScannerSite(t, 1, []client.TopicOption{client.TopicSegmentBytes(64 << 10), client.TopicRetention(retention)}, func(s *scannerSite) {
		q := s.queue(client.Retain())
		s.sendFiller(filler)
		s.sendEvents("long")
		finish := make(chan struct{})
		started := startWorkers(s.T, q, 1, func(_ context.Context, d *client.Delivery) error {
			if string(d.Value) == "long" {
				<-finish
			}
			return nil
		})
		testenv.Sleep(time.Second)
		s.rewind(protocol.Start)
		testenv.Sleep(3 * retention) // a step of the clock would end the lease
		flowSite{chunkSite: s.chunkSite}.pass(0)
		diagnosis := s.queueActivity().Diagnosis
		close(finish)
		require.Contains(s, diagnosis, "A rewind waits")
		testenv.Sleep(10 * time.Second)
		require.EqualValues(s, 2*(filler+1), started.Load())
	})
}

func TestARewindChangesNothingWhileAPartitionIsDown(t *testing.T) {
	onCluster(t, []client.TopicOption{client.TopicPartitions(3), client.TopicReplicas(1)}, func(s *site) {
		s.queue()
		for n := range uint32(3) {
			s.send(client.Message{Topic: "t", Partition: client.Partition(n), Value: []byte("a")})
		}
		require.Len(s, s.received(), 3)
		down := s.Leader("t", 2)
		down.Stop()
		cl := s.Others(down)[0].Client()
		_, err := cl.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: "q"})
		require.Error(s, err)
		down.Start()
		s.Settle()
		require.Empty(s, s.received())

		done, err := cl.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: "q"})
		require.NoError(s, err)
		require.Len(s, done, 3)
		require.Len(s, s.received(), 3)
	})
}

func TestARewindIsRefused(t *testing.T) {
	rewind := func(s *chunkSite, queue string, to protocol.Position) error {
		_, err := s.cl.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: queue, To: to})
		return err
	}
	onChunkSite(t, 1, "", func(s *chunkSite) {
		s.queue()
		require.ErrorIs(s, rewind(s, "missing", protocol.Start), protocol.UnknownSubscription)
		require.ErrorIs(s, rewind(s, "q", protocol.At(7)), protocol.OffsetOutOfRange)
		_, err := s.cl.CreateSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: client.DeadLetterSubscription}, false)
		require.NoError(s, err)
		require.ErrorIs(s, rewind(s, client.DeadLetterSubscription, protocol.Start), protocol.BadRequest)
	})
}

// The fixture has one rewind in its checkpoint, and another in its log.
func TestStoredRewindsOfLevel7OpenWhole(t *testing.T) {
	if *writeRewindsFixture {
		onChunkSite(t, 1, "", func(s *chunkSite) {
			s.queue()
			s.sendEvents("a", "b", "c")
			s.received()
			s.rewind(protocol.Start)
			s.savesOnly = true
			s.save()
			s.received()
			s.rewind(protocol.At(1))
			s.Nodes[0].Kill()
			clustertest.PackDisk(s.T, s.Nodes[0].Disk, rewindsFixture)
		})
	}
	onChunkSite(t, 1, "", func(s *chunkSite) {
		n := s.Nodes[0]
		n.Kill()
		n.Disk = clustertest.UnpackDisk(s.T, rewindsFixture)
		n.Start()
		require.Equal(s, []string{"b", "c"}, s.received())
		require.Equal(s, protocol.QueueCounts{Accepted: 8, Acked: 8}, s.counts())
	})
}

func TestARewindCountsWhatItsFilterTakesAndReportsItAsReplayed(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		s.queue(client.Match("type=a"))
		s.sendEvents("a", "b", "b", "a", "b")
		s.received()
		s.sendEvents("a")
		preview, err := s.cl.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: "q", Preview: true})
		require.NoError(s, err)
		require.Equal(s, []client.Rewound{{Messages: 2, Waiting: 1}}, preview)
		require.Equal(s, preview[0], s.rewind(protocol.Start))

		s.sendEvents("a")
		testenv.Sleep(5 * time.Second)
		minute := s.queueActivity().LastMinute
		entered := map[string]uint64{}
		for _, line := range minute.Sections[0].Lines {
			entered[line.Name] = line.Count
		}
		require.Equal(s, map[string]uint64{"stored": 1, "scheduled": 0, "due": 0, "replayed": 3}, entered)
		require.Equal(s, activity.Balance{Added: 4, Now: 4}, minute.Jobs)
	})
}
