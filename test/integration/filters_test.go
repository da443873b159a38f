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
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// event returns a message whose header type equals its value.
func event(kind string) client.Message {
	return client.Message{Topic: "t", Key: []byte("k"), Value: []byte(kind), Headers: []client.Header{{Name: "type", Value: []byte(kind)}}}
}

func (s *site) sendEvents(kinds ...string) {
	for _, kind := range kinds {
		s.send(event(kind))
	}
}

// received acks what the queue q delivers within some seconds. Its worker names no filter.
func (s *site) received() (values []string) {
	ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
	defer cancel()
	q, err := s.cl.Queue("t", "q", client.NoCreate())
	require.NoError(s, err)
	for d, err := range q.Deliveries(ctx) {
		if ctx.Err() != nil {
			break
		}
		require.NoError(s, err)
		values = append(values, string(d.Value))
		require.NoError(s, d.Ack(ctx))
	}
	return values
}

func (s *site) queueActivity() (q activity.Queue) {
	require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpSubscriptionActivity, "t", &protocol.SubscriptionName{Name: "q"}, &q))
	return q
}

func (s *site) requireFiltered(q *client.Queue, offset uint64) {
	s.Helper()
	status, err := q.Status(s.Context(), client.JobAt(0, offset))
	require.NoError(s, err)
	require.Equal(s, protocol.StateSettled, status.State)
	require.True(s, status.Filtered)
	var queues []string
	for e, err := range s.cl.Trace(s.Context(), "t", protocol.Trace{Offset: offset}) {
		require.NoError(s, err)
		if e.Kind == protocol.TraceFiltered {
			queues = append(queues, e.Subscription)
		}
	}
	require.Contains(s, queues, "q")
}

func TestAFilterIsAddedChangedAndRemoved(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		q := s.queue()
		s.sendEvents("before")
		s.narrowAndDiscard("type=a,b.*")
		twice := event("x")
		twice.Headers = append(twice.Headers, event("a").Headers...)
		s.send(twice)
		s.sendEvents("a", "ab", "b.1")
		s.queue(client.MaxAttempts(3))
		s.sendEvents("c")
		require.Equal(s, protocol.QueueCounts{Accepted: 6, Ready: 2}, s.counts())

		s.narrowAndDiscard("type=c")
		interrupt()
		s.sendEvents("a", "c")
		require.Equal(s, []string{"c"}, s.received())
		interrupt()
		require.Empty(s, s.received())
		s.requireFiltered(q, 1)
		require.Equal(s, s.counts().Filtered(), s.queueActivity().Filtered)

		s.queue(client.Match(protocol.NoFilter))
		s.sendEvents("z")
		require.Equal(s, []string{"z"}, s.received())
		interrupt()
		s.requireFiltered(q, 5)
	})
}

func TestAWorkerCreatesItsQueueWithItsFilter(t *testing.T) {
	onChunkSite(t, 3, "", func(s *chunkSite) {
		s.sendEvents("x", "a")
		worker := func(filter string) *client.Queue {
			q, err := s.cl.Queue("t", "q", client.Match(filter))
			require.NoError(s, err)
			return q
		}
		ran := startWorkers(s.T, worker("type=a,b"), 1, nil)
		testenv.Sleep(time.Second)
		s.sendEvents("x", "b")
		testenv.Sleep(100 * time.Millisecond)
		require.EqualValues(s, 2, ran.Load())

		for filter, want := range map[string]error{"type=b,a": nil, "": nil, "type=a": protocol.Exists, protocol.NoFilter: protocol.Exists} {
			info, err := s.cl.CreateSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: filter}, true)
			require.ErrorIs(s, err, want)
			require.True(s, err != nil || info.Spec.Match == "type=a,b")
		}
		s.queue(client.Match("type=c"))
		s.failOver()
		s.sendEvents("a", "c")
		testenv.Sleep(20 * time.Second)
		require.EqualValues(s, 3, ran.Load(), "the worker continues with the new filter")
	})
}

func TestFiltersAreRefusedWhereTheyCannotWork(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		for _, name := range []string{"sqs", "dead-letters"} {
			_, err := s.cl.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: name, Match: "type=a"})
			require.ErrorIs(s, err, protocol.BadRequest, name)
		}
	})
}

func TestSparseMatchesAreCutFromCompressedFrames(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		const messages, oneOf, size = 5000, 50, 200
		_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingCompress, Value: 1}})
		require.NoError(s, err)
		for i := range messages {
			m := event(strconv.Itoa(i % oneOf))
			m.Value = make([]byte, size)
			require.NoError(s, s.producer.Async(m, nil))
		}
		require.NoError(s, s.producer.Flush(s.Context()))
		s.queue(client.Match("type=7"))
		require.Len(s, s.received(), messages/oneOf)
		sent := s.part().Flow().SentBytes.Load()
		s.Logf("%d bytes were sent for each match", sent*oneOf/messages)
		require.Less(s, sent, uint64(2*size*messages/oneOf))
	})
}

func TestALetterStaysWhileItsQueuesFilterExcludesIt(t *testing.T) {
	onFlowSite(t, 1, client.Match("type=a"), func(s flowSite) {
		s.enqueue("a", event("a"))
		s.take("a", "a", dying)
		s.queues["a"] = ensuredQueue(s.T, s.cl, "a", "q", client.Match("type=b"))
		_, err := s.cl.Redrive(s.Context(), "dead", client.RedriveOptions{Into: "a"})
		require.ErrorContains(s, err, "would keep this job out")
		_, err = s.cl.Redrive(s.Context(), "dead", client.RedriveOptions{})
		require.ErrorContains(s, err, "the filter of queue q of a excludes this job")
		require.Empty(s, s.drain("a"))

		s.queues["a"] = ensuredQueue(s.T, s.cl, "a", "q", client.Match("type=a,b"))
		stats, err := s.cl.Redrive(s.Context(), "dead", client.RedriveOptions{})
		require.NoError(s, err)
		require.EqualValues(s, 1, stats.Redriven)
		require.Len(s, s.drain("a"), 1)
	})
}

func TestTheStepsOfAQueueAndTheirCopiesBypassItsFilter(t *testing.T) {
	for _, o := range []client.RedriveOptions{{}, {Into: "t"}} {
		onChunkSite(t, 1, "", func(s *chunkSite) {
			r := startRepair(s, repairScript{"start": "bug > join", "bug": "next"})
			s.queue(client.Match("type=none"))
			r.fix()
			r.redrive(o)
			r.expect(protocol.StateAcked, "bug", "next", "join acked")
		})
	}
}

func TestAStepInAnotherTopicMustMatchItsQueue(t *testing.T) {
	onFlowSite(t, 1, client.Match("type=a"), func(s flowSite) {
		job := s.enqueue("a", event("a"))
		s.take("a", "a", func(ctx context.Context, d *client.Delivery) error {
			require.ErrorContains(s, d.Then(ctx, stepIn("b", "x", 0)), "filter does not match")
			next := event("a")
			next.Topic, next.Delay = "b", time.Minute
			return d.Then(ctx, next)
		})
		ensuredQueue(s.T, s.cl, "b", "q", client.Match("type=b"))
		ctx, cancel := context.WithTimeout(s.Context(), 2*time.Minute)
		defer cancel()
		status, err := s.queues["a"].Wait(ctx, job)
		require.NoError(s, err)
		require.True(s, status.Filtered, "%+v", status)
	})
}

func TestAFilteredJobReplacesNoRedrivenOne(t *testing.T) {
	onFlowSite(t, 1, client.Latest(), func(s flowSite) {
		ensuredQueue(s.T, s.cl, "a", "q", client.Match("type=a"))
		s.enqueue("a", event("a"))
		s.take("a", "a", dying)
		s.enqueue("a", event("x"))
		testenv.Sleep(2 * time.Second)
		ensuredQueue(s.T, s.cl, "a", "q", client.Match("type=a,x"))
		s.redriveAll()
		require.Equal(s, []string{"a"}, s.drain("a"))
	})
}

func TestAFilterWaitsForTransactions(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		ran := startWorkers(s.T, s.queue(), 1, nil)
		p, err := s.cl.NewTransactionalProducer(s.Context(), "id")
		require.NoError(s, err)
		begin := func() *client.Transaction {
			tx, err := p.Begin(s.Context())
			require.NoError(s, err)
			for _, kind := range []string{"a", "x"} {
				_, err = tx.Send(s.Context(), event(kind))
				require.NoError(s, err)
			}
			return tx
		}
		expect := func(want int) {
			s.Helper()
			testenv.Sleep(2 * time.Second)
			require.EqualValues(s, want, ran.Load())
		}
		older := begin()
		q := s.queue(client.Match("type=a"))
		expect(0)
		require.NoError(s, older.Commit(s.Context()))
		expect(1)

		require.NoError(s, begin().Abort(s.Context()))
		tx := begin()
		expect(1)
		time.AfterFunc(time.Second, func() { require.NoError(s, tx.Commit(s.Context())) })
		ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
		defer cancel()
		status, err := q.Wait(ctx, client.JobAt(0, 5))
		require.NoError(s, err)
		require.True(s, status.Filtered)
		expect(2)
		require.EqualValues(s, 1, s.queueActivity().Filtered)
		require.EqualValues(s, 1, s.counts().Dead, "it was published before the change")
		require.NoError(s, p.Close(s.Context()))
	})
}

func TestTheDiagnosisSaysThatNothingMatches(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		startWorkers(s.T, s.queue(client.Match("type=a")), 1, nil)
		before := s.part().Log().Written().Index
		s.sendEvents(strings.Split(strings.Repeat("x", 50), "")...)
		testenv.Sleep(3 * time.Second)
		require.LessOrEqual(s, s.part().Log().Written().Index-before, uint64(50+2), "one PRODUCER and one FILTER record")
		a := s.queueActivity()
		require.Equal(s, activity.Unusual, a.State)
		require.Contains(s, a.Diagnosis, "50 messages and none has matched")
		require.EqualValues(s, 50, countInLastMinute(a.LastMinute, activity.Filtered))

		testenv.Sleep(2 * activity.Window)
		a = s.queueActivity()
		require.Equal(s, activity.Idle, a.State)
		require.Contains(s, a.Diagnosis, "50 messages and none has matched")

		s.sendEvents("a")
		testenv.Sleep(3 * time.Second)
		a = s.queueActivity()
		require.Equal(s, activity.Healthy, a.State)
		require.Equal(s, activity.Balance{Added: 1, Removed: 1}, a.LastMinute.Jobs)
	})
}

var writeFiltersFixture = flag.Bool("write-filters-fixture", false, "replace "+filtersFixture+"; never do that once its format is released")

// filtersFixture is a data directory of metadata level 6. Its queue q has had three filters: in a checkpoint, in the log
// after it, and one that has examined nothing.
const filtersFixture = "testdata/filters.tar.gz"

func TestStoredFiltersOfLevel6OpenWhole(t *testing.T) {
	if *writeFiltersFixture {
		onChunkSite(t, 1, "", func(s *chunkSite) {
			s.queue(client.Match("type=a"))
			s.sendEvents("a", "b", "c")
			s.counts()
			s.save()
			s.queue(client.Match("type=b"))
			s.sendEvents("a", "b", "c")
			s.counts()
			s.queue(client.Match("type=c"))
			s.Nodes[0].Kill()
			clustertest.PackDisk(s.T, s.Nodes[0].Disk, filtersFixture)
		})
	}
	onChunkSite(t, 1, "", func(s *chunkSite) {
		n := s.Nodes[0]
		n.Kill()
		n.Disk = clustertest.UnpackDisk(s.T, filtersFixture)
		n.Start()
		s.sendEvents("a", "b", "c")
		require.Equal(s, []string{"a", "b", "c"}, s.received())
		require.EqualValues(s, 7, s.queueActivity().Filtered)
		s.requireFiltered(s.queue(), 1)
	})
}

func countInLastMinute(m *activity.LastMinute, line activity.Line) uint64 {
	for _, section := range m.Sections {
		for _, entry := range section.Lines {
			if section.Name+"."+entry.Name == line.String() {
				return entry.Count
			}
		}
	}
	return 0
}
