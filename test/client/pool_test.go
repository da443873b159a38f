package client_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// Workers over several partitions, with default options.

// poolRoundTrip is the round trip of a workerProcess.
const poolRoundTrip = time.Millisecond

// jobQueue is the subscription g of the topic t.
type jobQueue struct {
	t        *testing.T
	broker   *brokertest.Broker
	admin    *client.Client
	producer *client.Producer
}

func newJobQueue(t *testing.T, partitions int, settings ...protocol.Setting) *jobQueue {
	b := testenv.Start(t)
	q := &jobQueue{t: t, broker: b, admin: open(t, b.Addr())}
	_, err := q.admin.CreateTopic(t.Context(), "t", []protocol.Setting{{ID: protocol.SettingPartitions, Value: uint64(partitions)}}, false)
	require.NoError(t, err)
	_, err = q.admin.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "g", From: protocol.Start, Settings: settings}, false)
	require.NoError(t, err)
	q.producer = producer(t, q.admin)
	return q
}

// add publishes n jobs with that value to a partition.
func (q *jobQueue) add(partition, n int, lane client.Lane, value string) {
	for range n {
		require.NoError(q.t, q.producer.Async(client.Message{Topic: "t", Partition: client.Partition(uint32(partition)), Lane: lane, Value: []byte(value)}, nil))
	}
	require.NoError(q.t, q.producer.Flush(q.t.Context()))
}

func (q *jobQueue) counts() protocol.QueueCounts {
	synctest.Wait()
	return subscriptionOf(q.t, q.admin, "t")
}

// workerProcess is a client that runs Work over a link with latency, which can fail.
type workerProcess struct {
	down      atomic.Bool // the link refuses connections
	deaf      atomic.Bool // what the broker sends is lost
	losesJobs atomic.Bool // deaf is set when a job with the value "lost" comes
	writes    atomic.Int64
	mu        sync.Mutex
	conns     []net.Conn
	stop      func()
}

type workerLink struct {
	net.Conn
	p *workerProcess
}

func (l workerLink) Write(b []byte) (int, error) {
	l.p.writes.Add(1)
	<-time.After(poolRoundTrip)
	return l.Conn.Write(b)
}

func (l workerLink) Read(b []byte) (int, error) {
	for {
		n, err := l.Conn.Read(b)
		if l.p.losesJobs.Load() && bytes.Contains(b[:n], []byte("lost")) {
			l.p.deaf.Store(true)
		}
		if err != nil || !l.p.deaf.Load() {
			return n, err
		}
	}
}

func (p *workerProcess) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.down.Load() {
		return nil, errors.New("network is unreachable")
	}
	nc, err := memnet.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	p.conns = append(p.conns, nc)
	return workerLink{nc, p}, nil
}

// cut closes the connections, and refuses new ones until heal.
func (p *workerProcess) cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.down.Store(true)
	for _, nc := range p.conns {
		_ = nc.Close()
	}
	p.conns = nil
}

func (p *workerProcess) heal() {
	p.losesJobs.Store(false)
	p.deaf.Store(false)
	p.down.Store(false)
}

type processHandler func(ctx context.Context, p *workerProcess, d *client.Delivery) error

// start runs n workers until stop is called or the test ends.
func (q *jobQueue) start(n int, h processHandler, opts ...client.QueueOption) *workerProcess {
	p := new(workerProcess)
	c := open(q.t, q.broker.Addr(), client.Dialer(p.dial))
	work, err := c.Queue("t", "g", append(opts, client.DrainTimeout(time.Second))...)
	require.NoError(q.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() {
		_ = work.Work(ctx, n, func(ctx context.Context, d *client.Delivery) error { return h(ctx, p, d) })
	})
	p.stop = func() { cancel(); done.Wait() }
	q.t.Cleanup(p.stop)
	return p
}

// jobLog is the jobs that reached a handler, in order.
type jobLog struct {
	mu   sync.Mutex
	jobs []*client.Delivery
}

func (l *jobLog) add(d *client.Delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.jobs = append(l.jobs, d)
}

func (l *jobLog) all() []*client.Delivery {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.jobs)
}

// taking returns a handler that logs each job and takes that long, or an hour for the value "slow".
func (l *jobLog) taking(usual time.Duration) processHandler {
	return func(ctx context.Context, _ *workerProcess, d *client.Delivery) error {
		l.add(d)
		took := usual
		if string(d.Value) == "slow" {
			took = time.Hour
		}
		select {
		case <-time.After(took):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// requireFirstAttempts checks that n jobs ran, each once and as its first attempt.
func (l *jobLog) requireFirstAttempts(t *testing.T, n int) {
	t.Helper()
	seen := map[string]bool{}
	for _, d := range l.all() {
		require.Equal(t, 1, d.Attempt, "%v", d)
		require.False(t, seen[d.String()], "%v ran twice", d)
		seen[d.String()] = true
	}
	require.Len(t, seen, n)
}

func maxAttempts(n uint64) protocol.Setting {
	return protocol.Setting{ID: protocol.SettingMaxAttempts, Value: n}
}

var strictLanes = protocol.Setting{ID: protocol.SettingStrictLanes, Value: 1}

func TestPoolJobThatKillsItsWorkerSparesOtherJobs(t *testing.T) {
	for name, c := range map[string]struct {
		healthy  int // jobs in each partition, before and after the fatal one
		attempts uint64
		job      time.Duration
	}{"slow": {1, 5, time.Second}, "prefetched": {60, 5, 0}, "two attempts": {60, 2, 0}, "one attempt": {20, 1, 0}} {
		runSubtest(t, name, func(t *testing.T) {
			q := newJobQueue(t, 4, maxAttempts(c.attempts))
			for p := range 4 {
				q.add(p, c.healthy, client.Normal, "")
			}
			q.add(0, 1, client.Normal, "fatal")
			for p := range 4 {
				q.add(p, c.healthy, client.Normal, "")
			}
			var log jobLog
			for range c.attempts + 1 {
				p := q.start(1, func(ctx context.Context, p *workerProcess, d *client.Delivery) error {
					if p.down.Load() {
						return nil // the process is dead
					}
					log.add(d)
					if string(d.Value) == "fatal" {
						p.cut()
					}
					<-time.After(c.job)
					return nil
				})
				testenv.Sleep(time.Minute)
				p.stop()
			}
			runs := map[string]uint64{}
			for _, d := range log.all() {
				runs[d.String()]++
				require.LessOrEqual(t, runs[d.String()], c.attempts)
			}
			all := uint64(8*c.healthy + 1)
			require.Len(t, runs, int(all), "every job reached a handler")
			require.Equal(t, protocol.QueueCounts{Accepted: all, Acked: all - 1, Dead: 1}, q.counts())
		})
	}
}

// Jobs that were lost with a worker come back together. Here the fatal one always kills the process while the others
// are running.
func TestPoolJobsThatWereLostTogetherGetTheirLastAttemptsOneByOne(t *testing.T) {
	for _, partitions := range []int{1, 4} {
		runSubtest(t, strconv.Itoa(partitions), func(t *testing.T) {
			q := newJobQueue(t, partitions)
			q.add(0, 1, client.Normal, "fatal")
			for p := 1; p < 4; p++ {
				q.add(p%partitions, 1, client.Normal, "")
			}
			var log jobLog
			for range 6 {
				p := q.start(4, func(_ context.Context, p *workerProcess, d *client.Delivery) error {
					if string(d.Value) == "fatal" {
						<-time.After(300 * time.Millisecond)
						p.cut()
					} else {
						<-time.After(600 * time.Millisecond)
						if !p.down.Load() {
							log.add(d)
						}
					}
					return nil
				})
				testenv.Sleep(4 * time.Second)
				p.stop()
				testenv.Sleep(time.Minute)
			}
			require.Len(t, log.all(), 3)
			require.Equal(t, protocol.QueueCounts{Accepted: 4, Acked: 3, Dead: 1}, q.counts())
		})
	}
}

func TestPoolBusyWorkerLeavesJobsToIdleOnes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newJobQueue(t, 4)
		for p := range 4 {
			q.add(p, 1, client.Normal, "slow")
		}
		var log jobLog
		for n := 1; n <= 4; n++ {
			q.start(1, log.taking(0))
			testenv.Sleep(time.Second)
			require.EqualValues(t, n, q.counts().Leased)
			log.requireFirstAttempts(t, n)
		}
	})
}

func TestPoolJobsOfOnePartitionKeepAllWorkersBusy(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newJobQueue(t, 4)
		q.add(2, 5, client.Normal, "slow")
		var log jobLog
		q.start(4, log.taking(0))
		testenv.Sleep(time.Second)
		log.requireFirstAttempts(t, 4)
		require.EqualValues(t, 4, q.counts().Leased)
	})
}

// Busy workers are told of the job first, since they have waited longest; a suspended one does not even decline.
func TestPoolNewJobFindsTheIdleWorker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newJobQueue(t, 4)
		var log jobLog
		for range 5 {
			q.start(1, log.taking(0))
			q.add(0, 1, client.Normal, "slow")
			testenv.Sleep(time.Second)
		}
		suspended := q.start(1, log.taking(0))
		testenv.Sleep(time.Second)
		suspended.deaf.Store(true)
		q.start(1, log.taking(0))
		testenv.Sleep(time.Second)
		q.add(3, 1, client.Normal, "")
		testenv.Sleep(70 * time.Millisecond)
		log.requireFirstAttempts(t, 6)
	})
}

func TestPoolStrictLanesHoldAcrossPartitions(t *testing.T) {
	for name, job := range map[string]time.Duration{"slow": time.Second, "prefetched": 0} {
		runSubtest(t, name, func(t *testing.T) {
			q := newJobQueue(t, 4, strictLanes)
			for p := range 3 {
				q.add(p, 10, client.Background, "")
			}
			q.add(2, 3, client.Critical, "")
			q.add(3, 27, client.Critical, "")
			var log jobLog
			q.start(1, log.taking(job))
			testenv.Sleep(2 * time.Minute)
			log.requireFirstAttempts(t, 60)
			for _, d := range log.all()[:30] {
				require.Equal(t, client.Critical, d.Lane)
			}
		})
	}
}

func TestPoolCriticalJobIsNextInAnyPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newJobQueue(t, 8, strictLanes)
		for p := range 8 {
			q.add(p, 10, client.Low, "")
		}
		var first, second jobLog
		q.start(1, first.taking(10*time.Second))
		testenv.Sleep(5 * time.Second)
		q.start(1, second.taking(10*time.Second))
		for i, p := range []int{6, 3, 7} {
			testenv.Sleep(time.Second)
			q.add(p, 1, client.Critical, "")
			q.add(p-1, 1, client.Normal, "")
			testenv.Sleep(9*time.Second + 100*time.Millisecond)
			require.Equal(t, client.Critical, first.all()[i+1].Lane)
			require.Equal(t, client.Normal, second.all()[i+1].Lane)
		}
	})
}

func TestPoolLanesShareByWeightAcrossPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newJobQueue(t, 4)
		q.add(3, 200, client.Critical, "")
		for p := range 3 {
			q.add(p, 100, client.Background, "")
		}
		var log jobLog
		q.start(4, log.taking(time.Second))
		testenv.Sleep(30 * time.Second)
		background := 0
		for _, d := range log.all()[:106] {
			if d.Lane == client.Background {
				background++
			}
		}
		require.InDelta(t, 6, background, 1, "3 to 50")
	})
}

// A request that meets a last attempt leases nothing and has to be repeated with other flags. Requests for another lane
// of the same partition come in between.
func TestPoolLastAttemptDoesNotWaitForAnotherLane(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newJobQueue(t, 2, maxAttempts(2))
		q.add(0, 1, client.Low, "")
		killed := q.start(1, func(_ context.Context, p *workerProcess, _ *client.Delivery) error {
			p.cut()
			return nil
		})
		testenv.Sleep(time.Second)
		killed.stop()
		testenv.Sleep(time.Minute)
		require.Equal(t, protocol.QueueCounts{Accepted: 1, Ready: 1}, q.counts())

		q.add(0, 100, client.High, "")
		var log jobLog
		q.start(1, log.taking(10*poolRoundTrip))
		testenv.Sleep(10 * time.Second)
		require.Len(t, log.all(), 101)
		require.Less(t, slices.IndexFunc(log.all(), func(d *client.Delivery) bool { return d.Lane == client.Low }), 20)
	})
}

func TestPoolPrefetchFollowsTheHandler(t *testing.T) {
	for _, partitions := range []int{1, 4} {
		runSubtest(t, strconv.Itoa(partitions), func(t *testing.T) {
			q := newJobQueue(t, partitions)
			q.add(0, 3000, client.Normal, "")
			q.add(0, 1, client.Normal, "slow")
			q.add(0, 1000, client.Normal, "")
			var log jobLog
			blocked := make(chan struct{})
			p := q.start(1, func(ctx context.Context, p *workerProcess, d *client.Delivery) error {
				if string(d.Value) == "slow" {
					close(blocked)
				}
				return log.taking(0)(ctx, p, d)
			})
			<-blocked
			require.Less(t, p.writes.Load(), int64(100), "a fast handler gets many jobs per round trip")
			testenv.Sleep(10 * time.Millisecond)
			require.Greater(t, q.counts().Leased, uint64(1))
			testenv.Sleep(40 * time.Millisecond)
			require.Equal(t, protocol.QueueCounts{Accepted: 4001, Acked: 3000, Leased: 1, Ready: 1000}, q.counts())

			q.start(1, log.taking(40*poolRoundTrip))
			for range 20 {
				testenv.Sleep(7 * poolRoundTrip)
				require.LessOrEqual(t, q.counts().Leased, uint64(2), "a slow handler gets one job at a time")
			}
			testenv.Sleep(time.Minute)
			log.requireFirstAttempts(t, 4001)
		})
	}
}

func TestPoolDisconnectCostsUnstartedJobsNoAttempt(t *testing.T) {
	for name, c := range map[string]struct {
		attempts uint64
		outage   time.Duration
		opts     []client.QueueOption
	}{
		"last attempt":                {1, 0, nil},
		"last attempt, 2 s":           {1, 2 * time.Second, nil},
		"last attempt, fixed":         {1, 0, []client.QueueOption{client.Prefetch(20)}},
		"longer than the grace":       {5, 1500 * time.Millisecond, []client.QueueOption{client.Prefetch(20)}},
		"longer than grace and pause": {5, 20 * time.Second, nil},
	} {
		for _, partitions := range []int{1, 4} {
			runSubtest(t, name+"/"+strconv.Itoa(partitions), func(t *testing.T) {
				q := newJobQueue(t, partitions, maxAttempts(c.attempts))
				var log jobLog
				p := q.start(2, log.taking(0), c.opts...)
				testenv.Sleep(time.Second)
				p.losesJobs.Store(true)
				q.add(0, 20, client.Normal, "lost")
				testenv.Sleep(10 * poolRoundTrip)
				require.NotZero(t, q.counts().Leased)
				require.Empty(t, log.all())
				p.cut()
				testenv.Sleep(c.outage)
				p.heal()
				testenv.Sleep(time.Minute)
				log.requireFirstAttempts(t, 20)
			})
		}
	}
}

func TestPoolFollowsNewPartitionsWhileARequestWaits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newJobQueue(t, 1)
		var log jobLog
		q.start(1, log.taking(time.Second))
		testenv.Sleep(time.Second)
		_, err := q.admin.AlterTopic(t.Context(), "t", []protocol.Setting{{ID: protocol.SettingPartitions, Value: 3}})
		require.NoError(t, err)
		testenv.Sleep(15 * time.Second)
		for i, p := range []int{2, 0, 1} {
			q.add(p, 1, client.Normal, "")
			testenv.Sleep(2 * time.Second)
			log.requireFirstAttempts(t, i+1)
		}
	})
}

// The broker examines 10,000 waiting messages in one step.
func TestPoolOtherKeysFlowPastAHotKey(t *testing.T) {
	for _, partitions := range []int{1, 2} {
		runSubtest(t, strconv.Itoa(partitions), func(t *testing.T) {
			q := newJobQueue(t, partitions, protocol.Setting{ID: protocol.SettingOrdered, Value: 1})
			for i := range 21_010 {
				m := client.Message{Topic: "t", Partition: client.Partition(0), Key: []byte("hot"), Value: []byte("slow")}
				if i >= 21_000 {
					m.Key, m.Value = []byte(strconv.Itoa(i)), nil
				}
				require.NoError(t, q.producer.Async(m, nil))
			}
			require.NoError(t, q.producer.Flush(t.Context()))
			var log jobLog
			q.start(2, log.taking(0))
			testenv.Sleep(time.Second)
			log.requireFirstAttempts(t, 11)
		})
	}
}

// Workers fail, stall and lose their connections at random.
func TestPoolNoJobExceedsItsAttemptsOrDiesUndelivered(t *testing.T) {
	for seed := range uint64(4) {
		runSubtest(t, strconv.FormatUint(seed, 10), func(t *testing.T) {
			const jobs = 600
			attempts := 1 + seed%3
			q := newJobQueue(t, 1+int(seed%2)*5, maxAttempts(attempts))
			r := rand.New(rand.NewPCG(seed, 0))
			var log jobLog
			var processes []*workerProcess
			for n := range 3 {
				processes = append(processes, q.start(1+n, func(_ context.Context, _ *workerProcess, d *client.Delivery) error {
					log.add(d)
					switch (d.Offset*7 + uint64(d.Attempt)) % 41 {
					case 0, 1, 2:
						return errors.New("failed")
					case 3:
						<-time.After(100 * time.Millisecond)
					}
					return nil
				}))
			}
			for range jobs / 10 {
				q.add(r.IntN(1+int(seed%2)*5), 10, []client.Lane{client.High, client.Normal, client.Low}[r.IntN(3)], "")
				p := processes[r.IntN(len(processes))]
				p.deaf.Store(r.IntN(2) == 0)
				testenv.Sleep(time.Duration(r.IntN(5000)) * time.Microsecond)
				p.cut()
				p.heal()
				testenv.Sleep(time.Duration(r.IntN(1500)) * time.Millisecond)
			}
			testenv.Sleep(5 * time.Minute)
			runs := map[string]uint64{}
			for _, d := range log.all() {
				runs[d.String()]++
				require.LessOrEqual(t, runs[d.String()], attempts, "%v", d)
			}
			require.Len(t, runs, jobs)
			counts := q.counts()
			require.EqualValues(t, jobs, counts.Acked+counts.Dead)
		})
	}
}
