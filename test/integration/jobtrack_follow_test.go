package integration

import (
	"context"
	"fmt"
	"io/fs"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// trackedJobs is the queue q of the topic t.
type trackedJobs struct {
	*testing.T
	c   *client.Client
	q   *client.Queue
	p   *client.Producer
	ids int
}

func newTrackedJobs(t *testing.T, c *client.Client, topic []client.TopicOption, queue ...client.QueueOption) *trackedJobs {
	s := &trackedJobs{T: t, c: c}
	_, err := c.EnsureTopic(t.Context(), "t", topic...)
	require.NoError(t, err)
	s.q, err = c.Queue("t", "q", queue...)
	require.NoError(t, err)
	_, err = s.q.Ensure(t.Context())
	require.NoError(t, err)
	s.p, err = c.NewProducer()
	require.NoError(t, err)
	return s
}

// newID returns a UUID of version 7.
func (s *trackedJobs) newID(at time.Time) string {
	s.ids++
	ms := at.UnixMilli()
	return fmt.Sprintf("%08x-%04x-7000-8000-%012x", ms>>16, ms&0xffff, s.ids)
}

// newTaskID returns an ID such as Python's tasks generate.
func (s *trackedJobs) newTaskID(at time.Time) string {
	return strings.Replace(s.newID(at), "-7000-", "-86d7-", 1)
}

func (s *trackedJobs) send(m client.Message) client.Job {
	m.Topic = "t"
	ack, err := s.p.Send(s.Context(), m)
	require.NoError(s, err)
	return ack.Job()
}

// work ends all jobs that are ready. It rejects them, or acks each with its offset as the result.
func (s *trackedJobs) work(reject bool) {
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
	defer cancel()
	require.NoError(s, s.q.Work(ctx, 64, func(ctx context.Context, d *client.Delivery) error {
		if reject {
			return d.Dead(ctx, "no")
		}
		return d.AckWithResult(ctx, fmt.Sprint(d.Offset))
	}))
}

const reject, ack = true, false

func (s *trackedJobs) redrive(o client.RedriveOptions) {
	stats, err := s.c.Redrive(s.Context(), "t.dlq", o)
	require.NoError(s, err)
	require.NotZero(s, stats.Redriven)
	testenv.Sleep(time.Second) // a transaction stores its messages later
}

// leadsTo checks the state and the offset at which a job's status and its wait arrive.
func (s *trackedJobs) leadsTo(job client.Job, state protocol.MessageState, offset uint64) {
	s.Helper()
	status, err := s.q.Status(s.Context(), job.Follow())
	require.NoError(s, err)
	require.Equal(s, fmt.Sprint(state, offset), fmt.Sprint(status.State, status.Offset))
	waited, err := s.q.Wait(s.Context(), job)
	require.NoError(s, err)
	require.Equal(s, status, waited)
}

func withTrackedJobs(t *testing.T, topic []client.TopicOption, test func(*trackedJobs), queue ...client.QueueOption) {
	testenv.Run(t, func(t *testing.T) { test(newTrackedJobs(t, testenv.Start(t).Client(), topic, queue...)) })
}

func TestAtomicRedriveIsFollowedUnlessItsCopiesAreAlike(t *testing.T) {
	withTrackedJobs(t, nil, func(s *trackedJobs) {
		first := s.send(client.Message{Value: []byte("v"), ID: "first"})
		second := s.send(client.Message{Value: []byte("v"), ID: "second"})
		twin := s.send(client.Message{Value: []byte("v")})
		s.send(client.Message{Value: []byte("v")})
		for range 2 {
			s.work(reject)
			s.redrive(client.RedriveOptions{Atomic: true})
		}
		s.work(ack)
		offsets := map[string]uint64{}
		for r, err := range s.c.Read(s.Context(), "t", client.From(protocol.At(8)), client.Until(protocol.End), client.IncludeQueueOnly()) {
			require.NoError(s, err)
			id, _ := r.Headers.Get(protocol.IDHeader)
			offsets[string(id)] = r.Offset
		}
		s.leadsTo(first, protocol.StateAcked, offsets["first"])
		s.leadsTo(second, protocol.StateAcked, offsets["second"])
		s.leadsTo(twin, protocol.StateDead, 2)
	})
}

func TestJobStaysDeadUnlessItsOwnCopyIsInItsPartition(t *testing.T) {
	for name, move := range map[string]func(*trackedJobs){
		"the letter is dropped": func(s *trackedJobs) {
			_, err := s.c.DropDeadLetters(s.Context(), "t.dlq", nil, 0)
			require.NoError(s, err)
		},
		"the letter goes to another topic": func(s *trackedJobs) {
			_, err := s.c.EnsureTopic(s.Context(), "other")
			require.NoError(s, err)
			for range 2 { // the copy gets an offset that t has too, with the same value
				_, err = s.p.Send(s.Context(), client.Message{Topic: "other"})
				require.NoError(s, err)
			}
			s.redrive(client.RedriveOptions{Into: "other"})
		},
		"the letters are deleted": func(s *trackedJobs) { require.NoError(s, s.c.DeleteTopic(s.Context(), "t.dlq")) },
	} {
		t.Run(name, func(t *testing.T) {
			withTrackedJobs(t, nil, func(s *trackedJobs) {
				job := s.send(client.Message{Value: []byte("v")})
				s.work(reject)
				s.send(client.Message{Value: []byte("v")})
				s.send(client.Message{Value: []byte("v")})
				move(s)
				s.leadsTo(job, protocol.StateDead, 0)
			})
		})
	}
}

func TestLetterOfADeletedTopicLeadsNowhere(t *testing.T) {
	for _, values := range [][2]string{{"new", "old"}, {"old", "new"}} { // at the offsets of the old job and its copy
		withTrackedJobs(t, nil, func(s *trackedJobs) {
			s.send(client.Message{Value: []byte("old")})
			s.work(reject)
			s.redrive(client.RedriveOptions{})
			require.NoError(s, s.c.DeleteTopic(s.Context(), "t"))
			s = newTrackedJobs(s.T, s.c, nil, client.DeadLetters("elsewhere"))
			job := s.send(client.Message{Value: []byte(values[0])})
			s.work(reject)
			s.send(client.Message{Value: []byte(values[1])})
			newTrackedJobs(s.T, s.c, nil, client.DeadLetters("t.dlq"))
			s.leadsTo(job, protocol.StateDead, 0)
		})
	}
}

func TestLetterIsFoundAfterItsTopicHasGainedPartitions(t *testing.T) {
	withTrackedJobs(t, []client.TopicOption{client.TopicPartitions(3)}, func(s *trackedJobs) {
		_, err := s.c.EnsureTopic(s.Context(), "t.dlq")
		require.NoError(s, err)
		job := s.send(client.Message{Partition: client.Partition(2)})
		s.work(reject)
		_, err = s.c.AlterTopic(s.Context(), "t.dlq", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
		require.NoError(s, err)
		s.redrive(client.RedriveOptions{})
		s.work(ack)
		s.leadsTo(job, protocol.StateAcked, 1)
	})
}

func TestOutageOfTheLettersIsNotTakenForAFinalOutcome(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		s := newTrackedJobs(t, cluster.Client(), nil)
		_, err := s.c.EnsureTopic(t.Context(), "t.dlq", client.TopicReplicas(1))
		require.NoError(t, err)
		job := s.send(client.Message{})
		s.work(reject)
		s.redrive(client.RedriveOptions{})
		s.work(ack)
		holder := cluster.Leader("t.dlq", 0)
		other := cluster.Others(holder)[0]
		cluster.Transfer("t", 0, other)
		s = newTrackedJobs(t, other.Client(client.RequestTimeout(10*time.Second)), nil)
		holder.Stop()
		_, err = s.q.Status(t.Context(), job.Follow())
		require.ErrorIs(t, err, protocol.NoQuorum)
		own, err := s.q.Status(t.Context(), job)
		require.NoError(t, err)
		require.Equal(t, protocol.StateDead, own.State)
		_, err = s.q.Cancel(t.Context(), job)
		require.ErrorIs(t, err, protocol.NoQuorum, "after the request timeout")

		var calls sync.WaitGroup
		for _, call := range []func(context.Context, client.Job) (client.JobStatus, error){s.q.Wait, s.q.Cancel} {
			calls.Go(func() {
				status, err := call(t.Context(), job)
				assert.NoError(t, err)
				assert.Equal(t, protocol.StateAcked, status.State)
			})
		}
		testenv.Sleep(4 * time.Second) // longer than the broker waits for the letters
		holder.Start()
		cluster.Settle()
		calls.Wait()
		s.leadsTo(job, protocol.StateAcked, 1)
	})
}

func TestChainOfReplacementsLongerThanOneLookupFollows(t *testing.T) {
	const versions = 1100
	withTrackedJobs(t, nil, func(s *trackedJobs) {
		ctx, cancel := context.WithCancel(s.Context())
		done := make(chan error)
		go func() { done <- s.q.Work(ctx, 1, func(context.Context, *client.Delivery) error { return nil }) }()
		for range versions {
			s.send(client.Message{Key: []byte("k")})
			testenv.Sleep(10 * time.Millisecond) // the waiting worker makes the queue replace each job by the next
		}
		testenv.Sleep(2 * time.Minute)
		cancel()
		require.NoError(s, <-done)
		first, err := s.q.Status(s.Context(), client.JobAt(0, 0))
		require.NoError(s, err)
		require.EqualValues(s, 1, first.SupersededBy)
		s.leadsTo(client.JobAt(0, 0), protocol.StateAcked, versions-1)
	}, client.Latest(), client.Quiet(time.Minute))
}

func TestIDWithATimeOutlastsTheWindow(t *testing.T) {
	withTrackedJobs(t, []client.TopicOption{client.TopicPartitions(3)}, func(s *trackedJobs) {
		const plain = "0123456789ab4000800000000000000f" // version 4
		ids := []string{s.newID(time.Now()), s.newID(time.Now().Add(-time.Hour)), s.newTaskID(time.Now().Add(time.Hour)), plain}
		ids[0] = strings.ReplaceAll(ids[0], "-", "")
		for i, id := range ids {
			s.send(client.Message{ID: id, Partition: client.Partition(1), Delay: time.Duration(i) * time.Millisecond})
		}
		cancelled := s.newID(time.Now())
		_, err := s.q.Cancel(s.Context(), s.send(client.Message{ID: cancelled, Delay: time.Hour}))
		require.NoError(s, err)
		s.work(ack)
		testenv.Sleep(11 * time.Minute)
		for offset, id := range ids[:3] {
			s.leadsTo(client.JobWithID(id), protocol.StateAcked, uint64(offset))
		}
		s.leadsTo(client.JobWithID(cancelled), protocol.StateCancelled, client.NoOffset)
		for _, id := range []string{plain, s.newID(time.Now())} {
			_, err := s.q.Status(s.Context(), client.JobWithID(id))
			require.ErrorIs(s, err, protocol.UnknownJob)
		}
	})
}

func TestLargeMessagesBeforeAJobHideNeitherItsIDNorItsCopy(t *testing.T) {
	const large, size = 9, 2 << 20 // together more than a search reads
	const small = 20               // so that a search needs several steps
	withTrackedJobs(t, []client.TopicOption{client.TopicMaxMessageBytes(2 * size)}, func(s *trackedJobs) {
		sendMany := func(n, size int) {
			for range n {
				s.send(client.Message{Value: make([]byte, size)})
			}
			testenv.Sleep(time.Second)
		}
		sendMany(large, size)
		s.work(ack)
		id := s.newID(time.Now())
		sendMany(small, 1)
		job := s.send(client.Message{ID: id})
		s.work(reject)
		sendMany(large, size)
		s.redrive(client.RedriveOptions{Atomic: true})
		s.work(ack)
		testenv.Sleep(11 * time.Minute)
		const copyOffset = 2*large + 2*small + 1
		s.leadsTo(job, protocol.StateAcked, copyOffset)
		s.leadsTo(client.JobWithID(id), protocol.StateAcked, copyOffset)
	})
}

func TestHandlesOutlastRelocationAndThinning(t *testing.T) {
	small := []client.TopicOption{client.TopicRetention(time.Minute), client.TopicSegmentBytes(64 << 10)}
	withTrackedJobs(t, small, func(s *trackedJobs) {
		id := s.newID(time.Now())
		s.send(client.Message{ID: "finished"})
		snoozed := s.send(client.Message{ID: id, Key: []byte("snoozed")})
		delayed := s.send(client.Message{Delay: 10 * time.Minute})
		for range 40 {
			s.send(client.Message{Value: make([]byte, 8<<10)})
		}
		ctx, cancel := context.WithTimeout(s.Context(), time.Second)
		defer cancel()
		require.NoError(s, s.q.Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
			if d.Key != nil {
				return d.Snooze(ctx, 10*time.Minute, "")
			}
			return nil
		}))
		testenv.Sleep(10*time.Minute + time.Second)
		for _, err := range s.c.Trace(s.Context(), "t", protocol.Trace{Offset: 2}) {
			require.ErrorIs(s, err, protocol.OffsetOutOfRange, "the finished jobs are gone")
		}
		s.work(ack)
		s.leadsTo(snoozed, protocol.StateAcked, 1)
		s.leadsTo(client.JobWithID(id), protocol.StateAcked, 1)
		s.leadsTo(delayed, protocol.StateAcked, 42)
	}, client.Retain())
}

// readToFollow returns the bytes that the broker reads to follow an ID through a redrive, in the middle of that many jobs
// and as many dead letters.
func readToFollow(t *testing.T, jobs int) (bytes int64) {
	var read readCounter
	withDisk(t, read.count, []client.TopicOption{client.TopicIDWindow(time.Second), client.TopicPartitions(2)}, func(s *trackedJobs) {
		t := s.T
		others := func() {
			for i := range jobs / 2 {
				require.NoError(t, s.p.Async(client.Message{Topic: "t", ID: s.newID(time.Now()), Value: make([]byte, 500)}, nil))
				if i%20 == 0 {
					require.NoError(t, s.p.Flush(t.Context()))
					testenv.Sleep(time.Millisecond)
				}
			}
			require.NoError(t, s.p.Flush(t.Context()))
			s.work(reject)
		}
		others()
		id := s.newID(time.Now())
		s.send(client.Message{ID: id, Key: []byte("wanted")})
		s.work(reject)
		others()
		s.redrive(client.RedriveOptions{Filter: func(r *client.Record) bool { return r.Key != nil }})
		s.work(ack)
		read.Store(0)
		status, err := s.q.Status(t.Context(), client.JobWithID(id).Follow())
		bytes = read.Load()
		require.NoError(t, err)
		require.Equal(t, protocol.StateAcked, status.State)
	})
	return bytes
}

func TestCostOfFollowingDoesNotGrowWithTheTopic(t *testing.T) {
	small, large := readToFollow(t, 4000), readToFollow(t, 16000)
	t.Logf("%d and %d bytes", small, large)
	// A scan would read four times as much. The order in which the workers reject jobs changes either result by up to half.
	require.Less(t, large, small*2)
}

func TestIDThatIsUsedAgainFindsTheUnfinishedJob(t *testing.T) {
	for name, c := range map[string]struct {
		partitions int
		second     uint32 // the partition of the second job
		version    string
	}{
		"one partition":                      {1, 0, "-7000-"},
		"the same partition":                 {2, 0, "-7000-"},
		"another partition":                  {2, 1, "-7000-"},
		"an application's UUID of version 8": {2, 1, "-8000-"},
	} {
		t.Run(name, func(t *testing.T) {
			withTrackedJobs(t, []client.TopicOption{client.TopicPartitions(c.partitions)}, func(s *trackedJobs) {
				id := strings.Replace(s.newID(time.Now()), "-7000-", c.version, 1)
				s.send(client.Message{ID: id, Partition: client.Partition(0)})
				s.work(ack)
				testenv.Sleep(11 * time.Minute)
				second := s.send(client.Message{ID: id, Partition: client.Partition(c.second)})
				testenv.Sleep(11 * time.Minute)
				want, err := s.q.Status(s.Context(), second)
				require.NoError(s, err)
				require.Equal(s, protocol.StateReady, want.State)
				for _, job := range []client.Job{client.JobWithID(id), client.JobWithID(id).InPartition(c.second)} {
					status, err := s.q.Status(s.Context(), job)
					require.NoError(s, err)
					require.Equal(s, want, status)
				}
				status, err := s.q.Cancel(s.Context(), client.JobWithID(id))
				require.NoError(s, err)
				require.Equal(s, protocol.StateCancelled, status.State)
			})
		})
	}
}

// withDisk runs a test with a broker that calls before for each operation of its disk.
func withDisk(t *testing.T, before func(vfs.Op) error, topic []client.TopicOption, test func(*trackedJobs)) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, before) }})
		test(newTrackedJobs(t, b.Client(), topic))
	})
}

// readCounter adds up the bytes that a broker reads.
type readCounter struct{ atomic.Int64 }

func (c *readCounter) count(op vfs.Op) error {
	if op.Kind == vfs.OpRead {
		c.Add(op.Size)
	}
	return nil
}

func TestIDOfATaskIsFoundWithoutReadingTheBacklog(t *testing.T) {
	const backlog, size = 40, 100 << 10
	var read readCounter
	withDisk(t, read.count, []client.TopicOption{client.TopicPartitions(2)}, func(s *trackedJobs) {
		id := s.newTaskID(time.Now())
		s.send(client.Message{ID: id, Partition: client.Partition(0)})
		s.work(ack)
		for range backlog {
			s.send(client.Message{Value: make([]byte, size)})
		}
		testenv.Sleep(11 * time.Minute)
		read.Store(0)
		s.leadsTo(client.JobWithID(id), protocol.StateAcked, 0)
		require.Less(s, read.Load(), int64(backlog*size))
	})
}

func TestJobStaysDeadIfItsLetterCannotBeRead(t *testing.T) {
	var denying atomic.Bool
	var denied atomic.Int64
	deny := func(op vfs.Op) error {
		if denying.Load() && op.Kind == vfs.OpRead && strings.Contains(op.Name, "t.dlq") {
			denied.Add(1)
			return fs.ErrPermission
		}
		return nil
	}
	withDisk(t, deny, nil, func(s *trackedJobs) {
		job := s.send(client.Message{})
		s.work(reject)
		denying.Store(true)
		defer denying.Store(false)
		s.leadsTo(job, protocol.StateDead, 0)
		require.NotZero(s, denied.Load())
	})
}

func TestCopyOfATwinIsNotTakenForOneThatIsStillOnItsWay(t *testing.T) {
	var full atomic.Bool
	refuse := func(op vfs.Op) error {
		writes := op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev
		if full.Load() && writes && !strings.Contains(op.Name, "t.dlq") {
			return syscall.ENOSPC
		}
		return nil
	}
	withDisk(t, refuse, nil, func(s *trackedJobs) {
		const between = 200 // more than one transaction moves
		s.send(client.Message{Value: []byte("v")})
		job := s.send(client.Message{Value: []byte("v")})
		s.work(reject)
		s.redrive(client.RedriveOptions{Atomic: true, Limit: 1})
		for range between {
			s.send(client.Message{})
		}
		s.work(ack)
		full.Store(true)
		s.redrive(client.RedriveOptions{Atomic: true})
		_, err := s.q.Status(s.Context(), job.Follow())
		full.Store(false)
		require.ErrorIs(s, err, protocol.NoQuorum)
		testenv.Sleep(time.Minute)
		s.work(ack)
		s.leadsTo(job, protocol.StateAcked, between+3)
	})
}

func TestCheckForATwinIsLimitedInBytes(t *testing.T) {
	const large, size = 40, 512 << 10
	var read readCounter
	withDisk(t, read.count, nil, func(s *trackedJobs) {
		job := s.send(client.Message{})
		s.work(reject)
		s.redrive(client.RedriveOptions{Atomic: true})
		s.work(ack)
		for range large {
			s.send(client.Message{Value: make([]byte, size)})
		}
		read.Store(0)
		status, err := s.q.Status(s.Context(), job.Follow())
		require.NoError(s, err)
		require.Equal(s, protocol.StateAcked, status.State)
		require.Less(s, read.Load(), int64(large*size/2))
	})
}

func TestSearchByTimeCountsFramesWithoutProducerFields(t *testing.T) {
	const frames, size = 20, 512 << 10 // more than the search reads in one direction
	withTrackedJobs(t, nil, func(s *trackedJobs) {
		id := s.newID(time.Now())
		plain, err := s.c.NewProducer(client.Unnumbered())
		require.NoError(s, err)
		for range frames {
			_, err := plain.Send(s.Context(), client.Message{Topic: "t", Value: make([]byte, size)})
			require.NoError(s, err)
		}
		s.send(client.Message{ID: id})
		s.work(ack)
		testenv.Sleep(11 * time.Minute)
		_, err = s.q.Status(s.Context(), client.JobWithID(id))
		require.ErrorIs(s, err, protocol.UnknownJob)
	})
}

func TestRepeatIsToldThatTheRedrivenCopyOfItsJobWasCancelled(t *testing.T) {
	for _, atomic := range []bool{false, true} {
		withTrackedJobs(t, []client.TopicOption{client.TopicIDWindow(time.Minute)}, func(s *trackedJobs) {
			reused := s.send(client.Message{ID: "reused"})
			testenv.Sleep(5 * time.Minute) // the topic forgets the ID
			cancelled := s.send(client.Message{ID: "cancelled"})
			delayed := s.send(client.Message{ID: "delayed", Delay: time.Second})
			s.send(client.Message{ID: "kept"})
			s.work(reject)
			s.send(client.Message{ID: "reused"}) // another job
			s.work(ack)
			s.redrive(client.RedriveOptions{Atomic: atomic})
			for _, job := range []client.Job{reused, cancelled, delayed} {
				status, err := s.q.Cancel(s.Context(), job)
				require.NoError(s, err)
				require.Equal(s, protocol.StateCancelled, status.State)
			}
			for id, want := range map[string]bool{"cancelled": true, "delayed": true, "kept": false, "reused": false} {
				repeat, err := s.p.Send(s.Context(), client.Message{Topic: "t", ID: id})
				require.Equal(s, want, testenv.RefusedAsCancelled(s, repeat, err), id)
			}
		})
	}
}
