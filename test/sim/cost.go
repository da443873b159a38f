package sim

import (
	"context"
	"fmt"
	"runtime"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

const (
	// maxRequestBytes is how much all nodes together may read for a request about one job.
	maxRequestBytes = 3 << 20
	// laterBytes is how much is stored after the job. A request that reads it all exceeds maxRequestBytes.
	laterBytes = 2 * maxRequestBytes
)

// checkRequestCost requires that requests about one old job do not read the log that follows it.
func (r *run) checkRequestCost(ctx context.Context) error {
	const topic, queue = "history", "work"
	p, err := r.env.Connect(ctx, "inspector")
	if err != nil {
		return err
	}
	q, err := p.Queue(topic, queue)
	if err != nil {
		return err
	}
	first, err := storeFinishedJobs(ctx, p, q, topic)
	if err != nil {
		return err
	}
	status := func(ask func(context.Context, client.Job) (client.JobStatus, error), job client.Job) func() error {
		return func() error {
			_, err := ask(ctx, job)
			return err
		}
	}
	trace := func() error {
		for _, err := range p.Trace(ctx, topic, protocol.Trace{Offset: first.Offset}) {
			if err != nil {
				return err
			}
		}
		return nil
	}
	rejected, err := storeDeadLetters(ctx, p)
	if err != nil {
		return err
	}
	deadLetter := func() error {
		topics, found := []string{rejected.Topic + protocol.DeadLetterSuffix}, 0
		filter := jobs.LetterFilter{Only: jobs.LocateLetters(ctx, p.Client, new(manage.Availability), topics, rejected)}
		letters := jobs.LetterSelection{LetterFilter: filter, Client: p.Client, View: new(manage.Availability), Topics: topics}
		err := letters.Each(ctx, func(d *jobs.Letter) error {
			if d.Origin == rejected {
				found++
			}
			return nil
		})
		r.Require(err != nil || found == 1, "cost/dead-letter", "%v has %d dead letters", rejected, found)
		return err
	}
	for _, request := range []struct {
		name string
		send func() error
	}{
		{"status", status(q.Status, first.Job())},
		{"status-by-id", status(q.Status, client.JobWithID("0"))},
		{"wait", status(q.Wait, first.Job())},
		{"trace", trace},
		{"dead-letter", deadLetter},
	} {
		before := r.cluster.bytesRead()
		if err := request.send(); err != nil {
			return fmt.Errorf("%s: %w", request.name, err)
		}
		read := r.cluster.bytesRead() - before
		r.Note("inspector", "a %s reads %d bytes", request.name, read)
		r.Require(read <= maxRequestBytes, model.Rule("cost/"+request.name), "a %s of one job reads %d bytes", request.name, read)
	}
	return nil
}

// storeDeadLetters rejects jobs until their letters take laterBytes, and returns the address of one in the middle.
func storeDeadLetters(ctx context.Context, p *workload.Process) (middle protocol.Address, err error) {
	const topic, jobBytes = "rejected", 32 << 10
	const jobs = laterBytes / jobBytes
	q, err := p.Queue(topic, "work")
	if err != nil {
		return middle, err
	}
	producer, err := p.NewProducer()
	if err != nil {
		return middle, err
	}
	for range jobs {
		if _, err := producer.Send(ctx, client.Message{Topic: topic, Value: make([]byte, jobBytes)}); err != nil {
			return middle, err
		}
	}
	rejected := 0
	for d, err := range q.Deliveries(ctx) {
		if err == nil {
			err = d.Dead(ctx, "rejected")
		}
		if err != nil {
			return middle, err
		}
		workload.Sleep(ctx, 100*time.Millisecond) // the search goes by time, which the clocks' errors blur
		if rejected++; rejected == jobs {
			break
		}
	}
	return protocol.Address{Topic: topic, Offset: jobs / 2}, ctx.Err()
}

// storeFinishedJobs publishes and acks jobs until laterBytes follow the first, which it returns.
func storeFinishedJobs(ctx context.Context, p *workload.Process, q *client.Queue, topic string) (first client.Ack, err error) {
	const jobBytes = 64 << 10
	producer, err := p.NewProducer()
	if err != nil {
		return first, err
	}
	publish := func(n int) (client.Ack, error) {
		return producer.Send(ctx, client.Message{Topic: topic, ID: fmt.Sprint(n), Value: make([]byte, jobBytes)})
	}
	if first, err = publish(0); err != nil {
		return first, err
	}
	published := 1
	for d, err := range q.Deliveries(ctx) {
		if err == nil {
			err = d.Ack(ctx)
		}
		if err != nil || published*jobBytes > laterBytes {
			return first, err
		}
		if _, err := publish(published); err != nil {
			return first, err
		}
		published++
	}
	return first, ctx.Err()
}

func (c *simCluster) bytesRead() (total int64) {
	for _, n := range c.nodes {
		total += n.disk.usage().bytesRead
	}
	return total
}

// footprint is what the nodes have used so far.
type footprint struct {
	changes, files, goroutines int
	heapBytes                  uint64
}

func (c *simCluster) footprint() (f footprint) {
	for _, n := range c.members() {
		f.changes += n.disk.usage().changes
		f.files += len(filesBelow(n.Disk, "."))
	}
	runtime.GC()
	runtime.GC() // the first only moves the contents of pools aside
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	f.goroutines, f.heapBytes = runtime.NumGoroutine(), memory.HeapAlloc
	for range 2 { // the nodes' periodic calls to each other have goroutines while they are under way
		c.pass(130 * time.Millisecond)
		f.goroutines = min(f.goroutines, runtime.NumGoroutine())
	}
	return f
}

// idlePeriod exceeds the 14 days for which dead-letter topics keep their messages.
const idlePeriod = 15 * 24 * time.Hour

// idle lets periods pass without clients, each longer than any retention. The clocks skip most of each period, and every
// skip is followed by maintenance.
func (c *simCluster) idle(periods int) {
	for range periods {
		c.Advance(idlePeriod)
		c.pass(22 * time.Second)
	}
}

// longestIdleThreshold is the longest time after its last append for which a log stays open.
const longestIdleThreshold = 640 * time.Second

// checkIdle requires that nodes without clients stop writing, and gain no files or memory.
func (r *run) checkIdle() {
	const maxHeapGrowth = 256 << 10
	r.Note("simulation", "idle")
	c := r.cluster
	// Retention removes the messages, then its own records, and then those of the leaders that the balancer has moved.
	c.idle(4)
	before := c.footprint()
	c.idle(2)
	after := c.footprint()
	// Closing an idle log writes once more. A log that retention has reopened several times is closed late, and skipping
	// the clocks does not shorten that wait.
	allClosed := r.Now() + longestIdleThreshold
	for windowStart := r.Now(); after.changes != before.changes && windowStart <= allClosed; {
		windowStart = r.Now()
		before = after
		c.idle(2)
		after = c.footprint()
	}
	r.Reach("idle days")
	var lastWrites []string
	for _, n := range c.members() {
		lastWrites = append(lastWrites, n.disk.usage().lastWrite.String())
	}
	r.Require(after.changes == before.changes, "idle/writes", "idle nodes wrote %d times, last: %q", after.changes-before.changes, lastWrites)
	r.Require(after.files <= before.files, "idle/files", "idle nodes gained %d files", after.files-before.files)
	r.Require(after.goroutines <= before.goroutines+len(c.nodes), "idle/memory", "idle nodes gained %d goroutines", after.goroutines-before.goroutines)
	// A leak grows in every window. A single step does not, and some buffers are only freed after a longer idle time.
	if after.heapBytes > before.heapBytes+maxHeapGrowth {
		before = after
		c.idle(2)
		after = c.footprint()
	}
	r.Require(after.heapBytes <= before.heapBytes+maxHeapGrowth, "idle/memory", "idle nodes gained %d bytes", after.heapBytes-before.heapBytes)
}
