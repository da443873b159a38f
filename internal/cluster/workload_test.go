package cluster_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/internal/testenv/soak"
	"github.com/millrace-mq/millrace/protocol"
)

var workloads = flag.Uint64("workloads", 0, "how many seeds of whole brokers to run; default 2, or 200 in a soak run")

// TestBrokersUnderFaults checks the invariants that need whole brokers and real clients. The seed fixes the faults,
// but not the order of goroutines.
//
//	 8  A message is stored once, in order, at the offset that was acknowledged.
//	 9  A message whose ack was answered is never leased again. The account of the queue balances.
//	10  A delayed message fires once, never early and never after a confirmed cancel. A dead message has one letter.
//	11  Answered commits of a group survive, and reading them is linearizable.
//	12  Generations of subscriptions never repeat.
func TestBrokersUnderFaults(t *testing.T) {
	seeds := *workloads
	if seeds == 0 {
		seeds = 2
		if soak.Enabled() {
			seeds = 200
		}
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				w := &workload{t: t, c: clustertest.Start(t, clustertest.Options{Nodes: []int{3, 3, 5}[seed%3]})}
				w.run(rand.New(rand.NewPCG(seed, 19)))
			})
		})
	}
}

type workload struct {
	t     *testing.T
	c     *clustertest.Cluster
	ended atomic.Bool
	loops sync.WaitGroup

	mu        sync.Mutex
	acks      map[int]client.Ack // of the jobs
	acked     map[int]int        // the attempt whose ack was answered
	due       map[int]time.Time
	cancelled map[int]bool // present: a cancel was tried; true: it was confirmed
}

// repeat calls f with 0, 1, 2 and so on until the faults end.
func (w *workload) repeat(pause time.Duration, f func(int)) {
	w.loops.Go(func() {
		for i := 0; !w.ended.Load(); i++ {
			f(i)
			<-time.After(pause)
		}
	})
}

func (w *workload) run(rng *rand.Rand) {
	w.during(func() {
		for range 8 {
			w.fault(rng)
		}
	})
}

// during runs the clients for as long as events takes, and then checks what they did.
func (w *workload) during(events func()) {
	t, cl := w.t, w.c.Client()
	w.acks, w.acked, w.due, w.cancelled = map[int]client.Ack{}, map[int]int{}, map[int]time.Time{}, map[int]bool{}
	for topic, partitions := range map[string]int{"jobs": 2, "letters": 1, "later": 1} {
		_, err := cl.EnsureTopic(t.Context(), topic, client.TopicPartitions(partitions))
		require.NoError(t, err)
	}
	stopWorkers := w.work()
	defer stopWorkers()
	defer w.ended.Store(true)
	producer := w.produce()
	w.delay()
	w.commit()
	w.subscribe()
	events()
	w.ended.Store(true)
	w.loops.Wait()
	require.NoError(t, producer.Close(t.Context()))
	w.c.Settle()
	w.checkJobs(cl)
	w.checkDelays(cl)
}

// fault breaks something for a few seconds.
func (w *workload) fault(rng *rand.Rand) {
	c := w.c
	testenv.Sleep(time.Duration(300+rng.IntN(1500)) * time.Millisecond)
	n, other := c.Nodes[rng.IntN(len(c.Nodes))], c.Nodes[rng.IntN(len(c.Nodes))]
	switch rng.IntN(7) {
	case 0:
		n.Kill()
	case 1:
		n.PowerCut(rng)
	case 2:
		n.Stop()
	case 3, 4:
		n.Isolate()
	case 5:
		c.Cut(n, other)
	case 6:
		for _, n := range c.Nodes {
			n.Isolate()
		}
		for _, n := range c.Nodes {
			n.PowerCut(rng)
		}
	}
	testenv.Sleep(time.Duration(rng.IntN(3000)) * time.Millisecond)
	c.Heal()
	for _, n := range c.Nodes {
		if !n.Running() {
			n.Start()
		}
	}
}

func (w *workload) producer(cl *client.Client) *client.Producer {
	p, err := cl.NewProducer(client.DeliveryTimeout(10 * time.Minute))
	require.NoError(w.t, err)
	return p
}

func numberOf(r *client.Record) int {
	n, _ := strconv.Atoi(string(r.Value)) // a wrong number fails the checks
	return n
}

func (w *workload) produce() *client.Producer {
	p := w.producer(w.c.Client())
	w.repeat(60*time.Millisecond, func(i int) {
		m := client.Message{Topic: "jobs", Partition: client.Partition(uint32(i % 2)), Value: []byte(strconv.Itoa(i))}
		assert.NoError(w.t, p.Async(m, func(ack client.Ack, err error) {
			assert.NoError(w.t, err, "job %d", i)
			w.mu.Lock()
			defer w.mu.Unlock()
			w.acks[i] = ack
		}))
	})
	return p
}

func dies(job int) bool { return job%9 == 0 }

// work starts a consumer for each node, so that some keep talking to a deposed leader.
func (w *workload) work() (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var workers sync.WaitGroup
	for _, n := range w.c.Nodes {
		q, err := n.Client().Queue("jobs", "work", client.BeginAt(protocol.Start), client.LeaseCommitted(), client.DeadLetters("letters"),
			client.MaxAttempts(100), client.Visibility(2*time.Second), client.RetryBackoff(100*time.Millisecond, time.Second))
		require.NoError(w.t, err)
		_, err = q.Ensure(ctx)
		require.NoError(w.t, err)
		workers.Go(func() {
			for d, err := range q.Deliveries(ctx) {
				if ctx.Err() != nil || !assert.NoError(w.t, err) {
					return
				}
				w.settle(ctx, d)
			}
		})
	}
	return func() { cancel(); workers.Wait() }
}

func (w *workload) settle(ctx context.Context, d *client.Delivery) {
	job := numberOf(&d.Record)
	w.mu.Lock()
	attempt, acked := w.acked[job]
	w.mu.Unlock()
	assert.False(w.t, acked && d.Attempt > attempt, "job %d: attempt %d after the ack of attempt %d", job, d.Attempt, attempt)
	switch {
	case dies(job):
		_ = d.Dead(ctx, "poison") // it comes again if this failed
	case job%5 == 0 && d.Attempt == 1:
		_ = d.Nack(ctx, "once") // likewise
	case d.Ack(ctx) == nil:
		w.mu.Lock()
		w.acked[job] = d.Attempt
		w.mu.Unlock()
	}
}

func (w *workload) delay() {
	cl := w.c.Client()
	p := w.producer(cl)
	w.repeat(200*time.Millisecond, func(i int) {
		due := time.Now().Add(time.Duration(1+i%4) * time.Second)
		ack, err := p.Send(w.t.Context(), client.Message{Topic: "later", Value: []byte(strconv.Itoa(i)), DeliverAt: due})
		assert.NoError(w.t, err)
		w.due[i] = due
		if i%3 == 0 && ack.Scheduled() {
			if done, err := cl.CancelScheduled(w.t.Context(), "later", 0, ack.Ticket); done || err != nil {
				w.cancelled[i] = err == nil
			}
		}
	})
}

// commit commits rising positions through one node at a time, and reads them back through the next.
func (w *workload) commit() {
	var clients []*client.Client
	for _, n := range w.c.Nodes {
		clients = append(clients, n.Client(client.RequestTimeout(time.Second)))
	}
	var position, confirmed uint64
	w.repeat(200*time.Millisecond, func(i int) {
		w.mu.Lock()
		if _, ok := w.acks[2*int(position)]; ok {
			position++
		}
		w.mu.Unlock()
		// A commit without an answer may still take effect later, so each group gets one position, once.
		group := fmt.Sprint("g", position)
		if position > confirmed && clients[i%len(clients)].CommitGroup(w.t.Context(), group, "jobs", map[uint32]uint64{0: position}) == nil {
			confirmed = position
		}
		if got, err := clients[(i+1)%len(clients)].Committed(w.t.Context(), fmt.Sprint("g", confirmed), "jobs", 0); err == nil && confirmed > 0 {
			assert.Equal(w.t, confirmed, got[0].Committed)
		}
	})
}

func (w *workload) subscribe() {
	cl := w.c.Client()
	generations := map[uint32]bool{}
	w.repeat(time.Second, func(i int) {
		name := fmt.Sprint("s", i)
		info, err := cl.CreateSubscription(w.t.Context(), "later", protocol.SubscriptionSpec{Name: name}, true)
		if err != nil {
			return
		}
		assert.False(w.t, generations[info.Generation], "generation %d was given twice", info.Generation)
		generations[info.Generation] = true
		if cl.DeleteSubscription(w.t.Context(), "later", name) == nil {
			_, err := cl.DescribeSubscription(w.t.Context(), "later", name)
			assert.Error(w.t, err, "subscription %s after its deletion", name)
		}
	})
}

// readAll counts how often each number is in a topic.
func (w *workload) readAll(cl *client.Client, topic string, each func(int, *client.Record)) map[int]int {
	ctx, cancel := context.WithTimeoutCause(w.t.Context(), time.Minute, errors.New("reading "+topic+" does not end"))
	defer cancel()
	count := map[int]int{}
	for r, err := range cl.Read(ctx, topic, client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(w.t, err)
		count[numberOf(r)]++
		each(numberOf(r), r)
	}
	return count
}

func (w *workload) checkJobs(cl *client.Client) {
	t, jobs := w.t, len(w.acks)
	stored := w.readAll(cl, "jobs", func(job int, r *client.Record) {
		require.EqualValues(t, job/2, r.Offset, "job %d", job)
		require.Equal(t, r.Offset, w.acks[job].Offset, "job %d", job)
	})
	require.Len(t, stored, jobs)
	letters := map[int]int{}
	for job := range jobs {
		if dies(job) {
			letters[job] = 1
		}
	}
	var counts protocol.QueueCounts
	defer func() { t.Logf("%d jobs: %+v", jobs, counts) }()
	w.c.Await("the queue to drain", func() bool {
		info, err := cl.DescribeSubscription(t.Context(), "jobs", "work")
		counts = info.Counts
		require.True(t, counts.Balanced())
		return err == nil && counts.Acked+counts.Dead == uint64(jobs)
	})
	require.EqualValues(t, len(letters), counts.Dead)
	require.Equal(t, letters, w.readAll(cl, "letters", func(int, *client.Record) {}))
}

func (w *workload) checkDelays(cl *client.Client) {
	testenv.Sleep(5 * time.Second)
	fired := w.readAll(cl, "later", func(i int, r *client.Record) { require.False(w.t, r.Time().Before(w.due[i]), "message %d is early", i) })
	for i := range w.due {
		if confirmed, tried := w.cancelled[i]; confirmed {
			require.Zero(w.t, fired[i], "message %d was cancelled", i)
		} else if !tried || fired[i] > 0 {
			require.Equal(w.t, 1, fired[i], "message %d", i)
		}
	}
}
