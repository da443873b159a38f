package slowdisk

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// layout is a broker or a cluster with the topic t.
type layout struct {
	nodes, procs, partitions int
	flush                    time.Duration
}

// site is a running layout.
type site struct {
	layout
	t       *testing.T
	client  func(...client.Option) *client.Client
	servers []*server.Server
	broker  *brokertest.Broker // nil in a cluster
	slow    atomic.Bool
}

func (l layout) run(t *testing.T, name string, test func(*site), options ...client.TopicOption) {
	t.Run(fmt.Sprintf("%s,nodes=%d,procs=%d,partitions=%d,flush=%v", name, l.nodes, l.procs, l.partitions, l.flush), func(t *testing.T) {
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so that a read does not overtake the write of its request
		testenv.Run(t, func(t *testing.T) {
			s := &site{layout: l, t: t}
			s.start()
			settings, err := client.TopicSettings(append(options, client.TopicPartitions(l.partitions))...)
			require.NoError(t, err)
			_, err = s.client().CreateTopic(t.Context(), "t", settings, false)
			require.NoError(t, err)
			testenv.Sleep(time.Second)
			test(s)
		})
	})
}

func (s *site) start() {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(s.procs)) // it decides the number of publish loops
	if s.nodes == 1 {
		b := testenv.Start(s.t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = vfs.Fault(o.FS, s.delay) }})
		s.broker, s.client, s.servers = b, b.Client, []*server.Server{b.Server}
		return
	}
	c := clustertest.Start(s.t, clustertest.Options{Fault: func(_ *clustertest.Node, op vfs.Op) error { return s.delay(op) }})
	s.client = func(options ...client.Option) *client.Client {
		return c.Client(append([]client.Option{client.Routing(true)}, options...)...)
	}
	for _, n := range c.Nodes {
		s.servers = append(s.servers, n.Server)
	}
}

func (s *site) delay(op vfs.Op) error {
	if s.slow.Load() && (op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir) {
		time.Sleep(s.flush)
	}
	return nil
}

// slowly runs f while flushes take time. Virtual time stops if a goroutine waits for a lock that is held across a
// flush, so f starts just after the periodic work of a full second.
func (s *site) slowly(f func()) {
	testenv.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second + time.Millisecond)))
	s.slow.Store(true)
	defer testenv.Sleep(s.flush)
	defer s.slow.Store(false)
	f()
}

func (s *site) stat(name string) (sum uint64) {
	for _, server := range s.servers {
		for _, stat := range server.Stats() {
			if stat.Name == name {
				sum += stat.Value
			}
		}
	}
	return sum
}

// producers returns n producers with connections of their own. The partitions are open, and the journal is in use.
func (s *site) producers(n int, options ...client.ProducerOption) (all []*client.Producer) {
	warm := s.producer()
	for range 24 {
		s.batch(warm, 1)
	}
	for range n {
		all = append(all, s.producer(options...))
	}
	return all
}

func (s *site) producer(options ...client.ProducerOption) *client.Producer {
	p, err := s.client().NewProducer(options...)
	require.NoError(s.t, err)
	return p
}

func (s *site) flushesSince(start time.Time) float64 {
	return float64(time.Since(start)) / float64(s.flush)
}

// send returns the flush times of one publish.
func (s *site) send(p *client.Producer, partition int) float64 {
	start := time.Now()
	_, err := p.Send(s.t.Context(), client.Message{Topic: "t", Partition: client.Partition(uint32(partition)), Value: []byte("v")})
	assert.NoError(s.t, err)
	assert.GreaterOrEqual(s.t, s.flushesSince(start), 1.0, "the ACK must follow a whole flush")
	return s.flushesSince(start)
}

// batch returns the flush times of publishing size bytes to each partition.
func (s *site) batch(p *client.Producer, size int) float64 {
	start := time.Now()
	for i := range uint32(s.partitions) {
		require.NoError(s.t, p.Async(client.Message{Topic: "t", Partition: client.Partition(i), Value: make([]byte, size)}, nil))
	}
	synctest.Wait() // the partitions are opened
	require.NoError(s.t, p.Flush(s.t.Context()))
	return s.flushesSince(start)
}

// requireAtMost checks a count, except under the race detector, whose scheduler shuffles events of the same instant.
func (s *site) requireAtMost(limit, flushes float64) {
	s.t.Helper()
	s.t.Logf("%.2f flush times", flushes)
	if !raceEnabled {
		require.LessOrEqual(s.t, flushes, limit)
	}
}

// showSlowDisk publishes until the nodes of a cluster with several leaders know that their disks are slow.
func (s *site) showSlowDisk(p *client.Producer) {
	if s.nodes == 1 || s.partitions == 1 {
		return
	}
	for start := time.Now(); s.flushesSince(start) < 280; {
		s.batch(p, 1)
	}
}

// sendAndWait returns the average flush times from one publish of a client to its next. The clients pause briefly, as
// if they were across a network.
func (s *site) sendAndWait() float64 {
	const clients, sends = 32, 30
	var total atomic.Int64
	producers := s.producers(clients)
	s.slowly(func() {
		s.showSlowDisk(producers[0])
		var running sync.WaitGroup
		for i, p := range producers {
			running.Go(func() {
				rng, start := rand.New(rand.NewPCG(uint64(i), 1)), time.Now()
				for range sends {
					time.Sleep(time.Duration(rng.Int64N(int64(s.flush / 5))))
					s.send(p, rng.IntN(s.partitions))
				}
				total.Add(int64(time.Since(start)))
			})
		}
		running.Wait()
	})
	return float64(total.Load()) / float64(clients*sends*s.flush)
}

// work runs a worker until the test ends.
func (s *site) work() {
	q, err := s.client().Queue("t", "q")
	require.NoError(s.t, err)
	var worker sync.WaitGroup
	s.t.Cleanup(worker.Wait)
	worker.Go(func() {
		_ = q.Work(s.t.Context(), 32, func(context.Context, *client.Delivery) error { // it ends with the context
			time.Sleep(s.flush / 10)
			return nil
		})
	})
}

func TestClientsThatSendAndWait(t *testing.T) {
	const flush = 1500 * time.Microsecond
	for _, l := range []layout{{1, 2, 1, flush}, {1, 2, 12, flush}, {1, 4, 1, flush}, {1, 8, 12, flush}, {1, 32, 1, flush}, {3, 8, 1, flush}, {3, 2, 6, flush}} {
		const limit = 2.1
		l.run(t, "alone", func(s *site) { s.requireAtMost(limit, s.sendAndWait()) })
		l.run(t, "worker", func(s *site) {
			s.work()
			s.requireAtMost(limit, s.sendAndWait())
		})
	}
}

func TestSlowFlushesHandOffFewPasses(t *testing.T) {
	for _, partitions := range []int{1, 12} {
		layout{1, 2, partitions, 10 * time.Millisecond}.run(t, "", func(s *site) {
			p := s.producers(1)[0]
			s.batch(p, 1)
			s.slowly(func() {
				for i := range 40 {
					require.EqualValues(s.t, 1, s.send(p, i%partitions))
					time.Sleep(s.flush)
				}
			})
			require.LessOrEqual(s.t, s.stat("loop_stalls"), uint64(3))
			require.Greater(s.t, s.stat("loop_runs"), uint64(30))
		})
	}
}

// steady returns the median flush times of publishes at random moments, five for each flush time.
func (s *site) steady(producers []*client.Producer) float64 {
	took := make([]float64, 450)
	s.slowly(func() {
		s.showSlowDisk(producers[0])
		rng := rand.New(rand.NewPCG(1, 1))
		var running sync.WaitGroup
		for i := range took {
			time.Sleep(time.Duration(rng.ExpFloat64() * float64(s.flush) / 5))
			p, partition := producers[rng.IntN(len(producers))], rng.IntN(s.partitions)
			running.Go(func() { took[i] = s.send(p, partition) })
		}
		running.Wait()
	})
	slices.Sort(took)
	return took[len(took)/2]
}

func TestSteadyTraffic(t *testing.T) {
	const ms = time.Millisecond
	for _, l := range []layout{{1, 2, 1, 2 * ms}, {1, 8, 1, 10 * ms}, {1, 8, 12, 2 * ms}, {3, 2, 1, 10 * ms}, {3, 2, 6, 2 * ms}} {
		l.run(t, "ten producers", func(s *site) { s.requireAtMost(1.7, s.steady(s.producers(10))) })
		l.run(t, "one producer", func(s *site) { s.requireAtMost(1.7, s.steady(s.producers(1))) })
	}
}

// Each case sends a message and, while that is in flight, some more.
func TestWhichBatchesWaitForTheAck(t *testing.T) {
	const slow, fast = 2 * time.Millisecond, 500 * time.Microsecond
	for name, c := range map[string]struct {
		flush    time.Duration
		options  []client.ProducerOption
		messages int
		runs     uint64
	}{
		"paced":      {slow, nil, 1, 2},
		"fast disk":  {fast, nil, 1, 1},
		"backlog":    {120 * time.Millisecond, nil, 1100, 1},
		"high rate":  {slow, nil, 30, 1},
		"unnumbered": {slow, []client.ProducerOption{client.Unnumbered()}, 1, 1},
		"linger":     {slow, []client.ProducerOption{client.Linger(slow)}, 1, 1},
	} {
		layout{1, 2, 1, c.flush}.run(t, name, func(s *site) {
			p := s.producers(1, c.options...)[0]
			s.slowly(func() {
				s.send(p, 0)
				before := s.stat("runs")
				var more client.Batch
				for range c.messages {
					require.NoError(s.t, more.Add(nil, nil))
				}
				require.NoError(s.t, p.Async(client.Message{Topic: "t"}, nil))
				for s.stat("runs") == before {
					testenv.Sleep(s.flush / 10)
				}
				require.NoError(s.t, p.AsyncBatch("t", 0, &more, nil))
				testenv.Sleep(s.flush / 2)
				require.NoError(s.t, p.Async(client.Message{Topic: "t"}, nil))
				testenv.Sleep(5 * s.flush)
				require.Equal(s.t, c.runs, s.stat("runs")-before-1, "runs after the first")
			})
		})
	}
}

func TestPacedMessagesAreStoredOnceAndInOrder(t *testing.T) {
	for name, fault := range map[string]func(*brokertest.Broker){
		"refusal":         func(b *brokertest.Broker) { b.Fail("PRODUCE", 1, protocol.Throttled) },
		"lost connection": (*brokertest.Broker).DropConnections,
	} {
		layout{1, 2, 1, 2 * time.Millisecond}.run(t, name, func(s *site) {
			const messages = 100
			p := s.producers(1)[0]
			var offsets [messages]uint64
			s.slowly(func() {
				before := s.stat("runs")
				for i := range offsets {
					if i == messages/2 {
						require.Greater(s.t, s.stat("runs")-before, uint64(15), "runs in ten flush times")
						fault(s.broker)
					}
					require.NoError(s.t, p.Async(client.Message{Topic: "t"}, func(ack client.Ack, err error) {
						assert.NoError(s.t, err)
						offsets[i] = ack.Offset
					}))
					testenv.Sleep(s.flush / 5)
				}
			})
			require.NoError(s.t, p.Flush(s.t.Context()))
			synctest.Wait()
			require.Zero(s.t, s.broker.ToFail("PRODUCE"))
			for i, offset := range offsets {
				require.Equal(s.t, offsets[0]+uint64(i), offset)
			}
		})
	}
}

func TestBatchOverNewIdleAndRollingPartitions(t *testing.T) {
	const segment, size = 64 << 10, 8 << 10 // the batch takes many reads
	for _, nodes := range []int{1, 3} {
		layout{nodes, 2, 120, 2 * time.Millisecond}.run(t, "", func(s *site) {
			p := s.producer(client.Linger(time.Second)) // otherwise the scheduler decides how many requests a batch takes
			measure := func() { s.requireAtMost(10, s.batch(p, size)) }
			s.slowly(measure)
			testenv.Sleep(12 * time.Second)
			s.slowly(measure)
			s.batch(p, segment-3*size)
			s.batch(p, size/2) // durable only in the journal, so sealing must flush the segment
			require.Zero(s.t, s.stat("segments_rolled"))
			s.slowly(measure)
			require.EqualValues(s.t, nodes*s.partitions, s.stat("segments_rolled"))
		}, client.TopicSegmentBytes(segment))
	}
}

// Runs of one batch would need at least 39 flushes.
func TestASlowFlushDoesNotCapAPartition(t *testing.T) {
	layout{nodes: 1, procs: 2, partitions: 1, flush: 10 * time.Millisecond}.run(t, "48 MiB", func(s *site) {
		p := s.producers(1)[0]
		m := client.Message{Topic: "t", Value: make([]byte, 63<<10)}
		s.slowly(func() {
			start := time.Now()
			for range 48 * 16 {
				require.NoError(s.t, p.Async(m, nil))
			}
			require.NoError(s.t, p.Flush(s.t.Context()))
			require.LessOrEqual(s.t, s.flushesSince(start), 30.0)
		})
	})
}
