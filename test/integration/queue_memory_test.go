package integration

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// afterMaintenance is long enough for a round of maintenance, and for a suspension to be forgotten.
const afterMaintenance = 25 * time.Second

// publishEach publishes n jobs in order.
func publishEach(t *testing.T, c *client.Client, n int, job func(i int) client.Message) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := range n {
		m := job(i)
		m.Topic = "jobs"
		require.NoError(t, p.Async(m, nil))
		if m.Lane != client.Normal || m.TTL != 0 { // it has a frame of its own anyway
			require.NoError(t, p.Flush(t.Context()))
		}
	}
	require.NoError(t, p.Close(t.Context()))
}

func keyedBy(keys int) func(int) client.Message {
	return func(i int) client.Message { return client.Message{Key: fmt.Append(nil, i%keys)} }
}

func everySecondIsHigh(i int) client.Message {
	return client.Message{Lane: [2]client.Lane{client.Normal, client.High}[i%2]}
}

func diagnose(t *testing.T, c *client.Client) (q activity.Queue) {
	require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpSubscriptionActivity, "jobs", &protocol.SubscriptionName{Name: "q"}, &q))
	return q
}

// runJobs acks up to n jobs, one at a time, and returns their offsets.
func runJobs(t *testing.T, c *client.Client, name string, n int) (offsets []uint64) {
	q, err := c.Queue("jobs", name, client.NoCreate(), client.Prefetch(1))
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	for d, err := range q.Deliveries(ctx) {
		if ctx.Err() != nil {
			break
		}
		require.NoError(t, err)
		require.NoError(t, d.Ack(ctx))
		if offsets = append(offsets, d.Offset); len(offsets) == n {
			break
		}
	}
	return offsets
}

func jobsPartition(t *testing.T, b *brokertest.Broker) *partition.Core {
	topic, err := b.Broker.Topic("jobs")
	require.NoError(t, err)
	return topic.Partitions()[0].Core
}

// exhaustBudget fills a small budget with state of another topic, until release is called.
func exhaustBudget(b *brokertest.Broker) (release func()) {
	const limit = 1 << 20
	memory := b.Broker.Runtime().Memory
	memory.SetLimit(limit)
	other := memory.Open(1, "other")
	other.Set(budget.IDs, limit)
	return other.Close
}

// notices returns the notices of health, with or without the names of topics.
func notices(b *brokertest.Broker, named bool) string {
	return strings.Join(health.Describe(b.Broker.Warnings(), func(string) bool { return named }, true), "\n")
}

func TestLatestIsSuspendedWithoutMemoryAndResumes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const keys = 50
		b := testenv.Start(t)
		c := b.Client()
		jobQueue(t, c, 0, client.Latest(), client.Fair())
		publishEach(t, c, 2*keys, keyedBy(keys))
		release := exhaustBudget(b)
		require.Equal(t, []uint64{0}, runJobs(t, c, "q", 1))
		testenv.Sleep(afterMaintenance)
		d := diagnose(t, c)
		require.Equal(t, []activity.Rule{activity.RuleFair, activity.RuleLatest}, d.Suspended)
		require.Contains(t, d.Diagnosis, "memory budget")
		require.Contains(t, d.Diagnosis, "latest (jobs run although newer ones should replace them)")
		require.Contains(t, notices(b, true), "suspended the rule latest (jobs run although newer ones should replace them): q of jobs;")
		require.Contains(t, notices(b, false), "replace them): 1 not shown;")
		require.Len(t, runJobs(t, c, "q", 2*keys), 2*keys-1, "the queue drains")
		require.NotEmpty(t, diagnose(t, c).Suspended, "it has only just ended")

		release()
		testenv.Sleep(afterMaintenance)
		require.NotContains(t, notices(b, true), "suspended")
		publishEach(t, c, 2*keys, keyedBy(keys))
		require.Len(t, runJobs(t, c, "q", 1), 1)
		account := jobsPartition(t, b).Memory()
		require.Greater(t, account.Bytes(budget.Keys), int64(200*keys))
		require.Empty(t, diagnose(t, c).Suspended)
		require.Len(t, runJobs(t, c, "q", 2*keys), keys-1)
		require.Contains(t, diagnose(t, c).Diagnosis, "replaced 50 jobs")
		require.Zero(t, account.Bytes(budget.Keys))
	})
}

func TestAWaitingWorkerPassesBusyKeysOnceThereIsMemory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		q := jobQueue(t, c, 0, client.Ordered(), client.Visibility(time.Hour))
		publishEach(t, c, 200, keyedBy(2))
		publishEach(t, c, 1, func(int) client.Message { return client.Message{Key: []byte("free")} })
		release := exhaustBudget(b)
		started := startWorkers(t, q, 3, func(context.Context, *client.Delivery) error {
			<-t.Context().Done()
			return nil
		})
		testenv.Sleep(afterMaintenance)
		require.EqualValues(t, 2, started.Load())
		require.Equal(t, []activity.Rule{activity.RuleIndependentKeys}, diagnose(t, c).Suspended)
		release()
		testenv.Sleep(afterMaintenance)
		require.EqualValues(t, 3, started.Load())
		require.Empty(t, diagnose(t, c).Suspended)
	})
}

func TestPrioritiesAreSuspendedWithoutMemoryUnlessAQueueIsOrdered(t *testing.T) {
	for name, queue := range map[string]struct {
		options   []client.QueueOption
		isOrdered bool
	}{
		"plain":         {},
		"key_rate":      {[]client.QueueOption{client.KeyRate(1000, time.Second)}, false},
		"ordered":       {[]client.QueueOption{client.Ordered()}, true},
		"key_in_flight": {[]client.QueueOption{client.KeyInFlight(1)}, true},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				c := b.Client()
				want, suspended := []uint64{0, 1, 2, 3}, []activity.Rule{activity.RulePriorities}
				if queue.isOrdered {
					want, suspended = []uint64{1, 3, 0, 2}, nil
				}
				jobQueue(t, c, 0, append(queue.options, client.StrictLanes())...)
				release := exhaustBudget(b)
				publishEach(t, c, 4, everySecondIsHigh)
				release()
				require.Equal(t, suspended, diagnose(t, c).Suspended)
				b.Restart(true)
				require.Equal(t, suspended, diagnose(t, c).Suspended)
				require.Equal(t, want, runJobs(t, c, "q", 4))

				testenv.Sleep(afterMaintenance)
				publishEach(t, c, 2, everySecondIsHigh)
				require.Empty(t, diagnose(t, c).Suspended)
				require.Equal(t, []uint64{5, 4}, runJobs(t, c, "q", 2))
			})
		})
	}
}

func TestAQueueThatIsOrderedAfterPrioritiesWereRefusedKeepsTheOrderOfAKey(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		high := func(int) client.Message { return client.Message{Key: []byte("k"), Lane: client.High} }
		jobQueue(t, c, 0, client.StrictLanes())
		release := exhaustBudget(b)
		publishEach(t, c, 2, high)
		release()
		require.Equal(t, []uint64{0}, runJobs(t, c, "q", 1)) // q now counts job 1 as normal, which no backfill can change
		publishEach(t, c, 2, high)

		late, err := c.Queue("jobs", "late", client.StrictLanes(), client.Ordered(), client.Fair())
		require.NoError(t, err)
		_, err = late.Ensure(t.Context())
		require.NoError(t, err)
		ordered := protocol.SubscriptionSettings{{ID: protocol.SettingOrdered, Value: 1}}
		_, err = c.AlterSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "q", Settings: ordered})
		require.NoError(t, err)
		b.Restart(true)
		require.Equal(t, []activity.Rule{activity.RulePriorities}, diagnose(t, c).Suspended)
		require.Equal(t, []uint64{0, 1, 2, 3}, runJobs(t, c, "late", 4))
		require.Equal(t, []uint64{1, 2, 3}, runJobs(t, c, "q", 3))

		publishEach(t, c, 2, everySecondIsHigh)
		require.Equal(t, []uint64{5, 4}, runJobs(t, c, "late", 2))
	})
}

func TestTheKeysOfSeveralQueuesLeaveRoomForIDsAndDelays(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const keys = 3000
		b := testenv.Start(t)
		c := b.Client()
		jobQueue(t, c, 0)
		publishEach(t, c, keys, keyedBy(keys))
		b.Broker.Runtime().Memory.SetLimit(1 << 20)
		account := jobsPartition(t, b).Memory()
		room := account.Room()
		for _, name := range []string{"a", "b", "c"} {
			q, err := c.Queue("jobs", name, client.Fair())
			require.NoError(t, err)
			_, err = q.Ensure(t.Context())
			require.NoError(t, err)
			require.Len(t, runJobs(t, c, name, 1), 1)
		}
		require.Greater(t, account.Bytes(budget.Keys), room/2)
		require.Greater(t, account.Room(), room/5)
	})
}

func TestQueuesShareTheirPriorities(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const queues, jobs = 10, 400
		b := testenv.Start(t, brokertest.Options{})
		c := b.Client()
		create := func(first, end int) {
			for i := first; i < end; i++ {
				q, err := c.Queue("jobs", fmt.Sprint(i), client.StrictLanes())
				require.NoError(t, err)
				_, err = q.Ensure(t.Context())
				require.NoError(t, err)
			}
		}
		savedBytes := func() (size int) {
			b.Restart(true)
			_, body, err := jobsPartition(t, b).Log().LoadCheckpoint()
			require.NoError(t, err)
			stored, err := checkpoint.Read(body)
			require.NoError(t, err)
			for _, q := range stored.Queues {
				size += len(q.State)
			}
			return size
		}
		create(0, queues/2)
		publishEach(t, c, jobs, everySecondIsHigh)
		create(queues/2, queues)
		require.Less(t, jobsPartition(t, b).Memory().Bytes(budget.Priorities), int64(2000))

		b.Restart(true)
		require.Equal(t, []uint64{1, 3}, runJobs(t, c, "0", 2))
		b.Restart(true)
		require.Equal(t, []uint64{1, 3}, runJobs(t, c, "9", 2))

		for i := range queues {
			_, err := c.PurgeSubscription(t.Context(), "jobs", fmt.Sprint(i))
			require.NoError(t, err)
		}
		testenv.Sleep(afterMaintenance)
		require.Zero(t, jobsPartition(t, b).Memory().Bytes(budget.Priorities))
		publishEach(t, c, jobs, everySecondIsHigh)
		require.Less(t, savedBytes(), 100*queues)
		require.Equal(t, []uint64{jobs + 1}, runJobs(t, c, "5", 1))

		for i := range queues {
			require.NoError(t, c.DeleteSubscription(t.Context(), "jobs", fmt.Sprint(i)))
		}
		testenv.Sleep(afterMaintenance)
		require.Zero(t, jobsPartition(t, b).Memory().Bytes(budget.Priorities))
	})
}

// failingReads fails the reads of segments while it has an error.
type failingReads struct{ errno atomic.Uintptr }

func (f *failingReads) start(t *testing.T) *brokertest.Broker {
	return testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
		o.JournalBytes = -1
		o.FS = diskwatch.New(vfs.Fault(o.FS, func(op vfs.Op) error {
			if errno := f.errno.Load(); errno != 0 && op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".wal") {
				return syscall.Errno(errno)
			}
			return nil
		}))
	}})
}

func TestARetryingJobKeepsItsKeyIfThatCannotBeReadAtFirst(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOMEM} {
		t.Run(errno.Error(), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var reads failingReads
				b := reads.start(t)
				c := b.Client()
				q := jobQueue(t, c, 0, client.Ordered())
				publishEach(t, c, 2, keyedBy(1))
				publishEach(t, c, 1, func(int) client.Message { return client.Message{Key: []byte("free")} })
				one, err := c.Queue("jobs", "q", client.Prefetch(1))
				require.NoError(t, err)
				for d, err := range one.Deliveries(t.Context()) {
					require.NoError(t, err)
					require.NoError(t, d.Snooze(t.Context(), time.Hour, ""))
					break
				}
				b.Restart(true)
				reads.errno.Store(uintptr(errno))
				started := startWorkers(t, q, 3, nil)
				testenv.Sleep(time.Second)
				require.Zero(t, started.Load())
				reads.errno.Store(0)
				testenv.Sleep(10 * time.Second)
				require.EqualValues(t, 1, started.Load(), "only the job of the other key")
			})
		})
	}
}

func TestACancellationWaitsUntilTheKeysCanBeReadForLackOfMemory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var reads failingReads
		b := reads.start(t)
		c := b.Client()
		jobQueue(t, c, 0, client.Latest())
		publishEach(t, c, 2, keyedBy(1))
		b.Restart(true)
		reads.errno.Store(uintptr(syscall.ENOMEM))
		time.AfterFunc(time.Second, func() { reads.errno.Store(0) })
		results, err := jobs.Act(t.Context(), c, protocol.OpMessageCancel, "jobs", "q", []protocol.Address{{Topic: "jobs", Offset: 1}})
		require.NoError(t, err)
		require.Equal(t, jobs.Done, results[0].Outcome)
		testenv.Sleep(2 * time.Second)
		require.Empty(t, runJobs(t, c, "q", 1), "the cancelled job has replaced the older one")
	})
}

func TestOneHoldOfTheLockReadsFewKeysAndFewBytes(t *testing.T) {
	for size, keys := range map[int]float64{0: 20, 10 << 10: 2} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.ScanSteps = 20 }})
			c := b.Client()
			q := jobQueue(t, c, 0, client.Latest())
			publishEach(t, c, 100, func(i int) client.Message {
				return client.Message{Key: fmt.Append(nil, i), Value: make([]byte, size), TTL: time.Millisecond}
			})
			testenv.Sleep(time.Second)
			_, err := q.Status(t.Context(), client.JobAt(0, 99)) // it takes the lock once to expire the job
			require.NoError(t, err)
			const bytesPerKey = 280
			read := jobsPartition(t, b).Memory().Bytes(budget.Keys) / bytesPerKey
			require.InDelta(t, keys, read, keys/4, "values of %d bytes", size)
		})
	}
}

func TestAnExpiryThatMustWaitForKeysIsContinuedByTheNextCheck(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const keys = 50 // more than two checks read
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.ScanSteps = 2 }})
		c := b.Client()
		jobQueue(t, c, 0, client.Latest())
		publishEach(t, c, 1, func(int) client.Message { return client.Message{Key: []byte("short-lived"), TTL: time.Second} })
		publishEach(t, c, keys, keyedBy(keys))
		testenv.Sleep(2 * time.Minute)
		require.EqualValues(t, keys, diagnose(t, c).Ready) // unlike a description of the queue, it expires nothing itself
	})
}

func TestRetryTimersStopGrowingWhenTheyOverdrawTheBudget(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const jobs = 3000
		b := testenv.Start(t)
		c := b.Client()
		q := jobQueue(t, c, jobs)
		release := exhaustBudget(b)
		started := startWorkers(t, q, 16, func(ctx context.Context, d *client.Delivery) error {
			return d.Snooze(ctx, time.Hour+time.Duration(d.Offset)*time.Second, "") // a timer for each
		})
		testenv.Sleep(afterMaintenance)
		require.Less(t, started.Load(), int64(2500))
		require.Positive(t, started.Load())
		release()
		b.Broker.Runtime().Memory.SetLimit(budget.Unlimited)
		testenv.Sleep(afterMaintenance)
		require.EqualValues(t, jobs, started.Load())
	})
}
