package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
)

const (
	handlersTopic      = "prices"
	handlersGroup      = "pricing"
	handlersPartitions = 3
	longestAbsence     = 12 * time.Second // of a member, and of one call: twice the default session
)

// Handlers checks that a partition has one handler at a time, while members of Group.Work are cut off or frozen. It
// compares their contexts at single instants, so it needs virtual time.
func Handlers() Kind {
	return Kind{Name: "handlers", Percent: 15, New: func(e *Env) Workload { return &handlers{Env: e} }}
}

// handlers is a group whose calls are often longer than a session.
type handlers struct {
	*Env
	admin   *Process
	members []*handlerMember

	mu          sync.Mutex
	assignments int // so far, in all partitions
	partitions  [handlersPartitions]handledPartition
}

// handledPartition is who has worked on a partition.
type handledPartition struct {
	running map[*handlerMember]context.Context
	newest  int // the number of the latest assignment under which a call has begun
}

// handlerMember is a process with one member.
type handlerMember struct {
	*Process
	rng *rand.Rand

	// guarded by handlers.mu
	assignments [handlersPartitions]int // the number of its latest one
	frozenUntil time.Time
}

// Start implements Workload.
func (w *handlers) Start(ctx context.Context) (err error) {
	if w.admin, err = w.Connect(ctx, "price-desk"); err != nil {
		return err
	}
	if _, err := w.admin.EnsureTopic(ctx, handlersTopic, client.TopicPartitions(handlersPartitions)); err != nil {
		return err
	}
	for i := range w.partitions {
		w.partitions[i].running = map[*handlerMember]context.Context{}
	}
	for i := range 3 {
		if err := w.startMember(ctx, fmt.Sprint("pricer-", i)); err != nil {
			return err
		}
	}
	producer, err := w.admin.NewProducer()
	if err != nil {
		return err
	}
	w.Repeat("prices", 100*time.Millisecond, func(_ context.Context, rng *rand.Rand) {
		m := client.Message{Topic: handlersTopic, Partition: client.Partition(rng.Uint32N(handlersPartitions)), Value: []byte("1")}
		_ = producer.Async(m, nil) // no rule depends on a single message
	})
	if w.Fault("handlers.absences", 90) {
		for _, m := range w.members[1:] { // the first stays, to take over
			w.Repeat("absences of "+m.Name, 2*time.Second, func(ctx context.Context, rng *rand.Rand) { w.absent(ctx, m, rng) })
		}
	}
	return nil
}

func (w *handlers) startMember(ctx context.Context, name string) error {
	p, err := w.Connect(ctx, name)
	if err != nil {
		return err
	}
	m := &handlerMember{Process: p, rng: w.Rand("calls of " + name)}
	w.members = append(w.members, m)
	assigned := func(_ string, partitions []uint32) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.assignments++
		for _, n := range partitions {
			m.assignments[n] = w.assignments
		}
	}
	session := OneOf(m.rng, 1500*time.Millisecond, 6*time.Second, 6*time.Second, 9*time.Second)
	g, err := p.JoinGroup(handlersGroup, []string{handlersTopic},
		client.SessionTimeout(session), client.WithGroupHooks(client.GroupHooks{Assigned: assigned}))
	if err != nil {
		return err
	}
	w.Go(func(context.Context) {
		for Sleep(p.Alive, 100*time.Millisecond) {
			err := g.Work(p.Alive, func(ctx context.Context, records []*client.Record) error { return w.handle(ctx, m, records) })
			w.Note(name, "ends, error %v", err)
		}
	})
	return nil
}

// absent keeps a member from the brokers for a while. They see its connections end, or only notice its silence.
func (w *handlers) absent(ctx context.Context, m *handlerMember, rng *rand.Rand) {
	d := Between(rng, time.Second, longestAbsence)
	switch OneOf(rng, "closed", "silent", "frozen") {
	case "closed":
		m.Cut(d)
		Sleep(ctx, d)
	case "frozen": // the timers of a simulated process go on, so only its handler and its connections stand still
		w.mu.Lock()
		m.frozenUntil = time.Now().Add(d)
		w.mu.Unlock()
		m.silence(ctx, d)
	case "silent":
		m.silence(ctx, d)
	}
}

// silence lets nothing pass between the process and the brokers for d, and then delivers what was held back.
func (p *Process) silence(ctx context.Context, d time.Duration) {
	p.delayAnswers(d)
	p.Delay(ctx, d, true)
}

// handle waits as if for a database, and writes unless its context has ended.
func (w *handlers) handle(ctx context.Context, m *handlerMember, records []*client.Record) error {
	var partitions []uint32
	for _, r := range records {
		partitions = append(partitions, r.Partition)
	}
	partitions = slices.Compact(partitions)
	w.Note(m.Name, "begins a call in the partitions %v", partitions)
	w.requireSoleHandler(ctx, m, partitions)
	if w.Loaded() {
		Sleep(ctx, Between(m.rng, 0, OneOf(m.rng, 50*time.Millisecond, time.Second, longestAbsence)))
	}
	w.mu.Lock()
	frozen := time.Until(m.frozenUntil)
	w.mu.Unlock()
	if frozen > 0 {
		w.Reach("handler frozen")
		Sleep(m.Alive, frozen)
	}
	if ctx.Err() != nil {
		w.Note(m.Name, "gives up its call: %v", context.Cause(ctx))
		w.Reach("handler cancelled")
		return ctx.Err()
	}
	w.requireSoleHandler(ctx, m, partitions)
	return nil
}

// requireSoleHandler requires that no other member works on the partitions, or has done so under a later assignment.
func (w *handlers) requireSoleHandler(ctx context.Context, m *handlerMember, partitions []uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range partitions {
		p := &w.partitions[n]
		for _, other := range w.members {
			if call := p.running[other]; other != m && call != nil {
				w.Reach("partition has a new handler")
				w.Require(call.Err() != nil, "group/one-handler", "%s works on partition %d during a call of %s", m.Name, n, other.Name)
			}
		}
		w.Require(m.assignments[n] >= p.newest, "group/one-handler", "%s works on partition %d after its successor", m.Name, n)
		p.running[m], p.newest = ctx, max(p.newest, m.assignments[n])
	}
}

// Drain implements Workload. It requires that the members go on once the brokers answer again.
func (w *handlers) Drain(ctx context.Context) error {
	return Eventually(ctx, func() error {
		info, err := w.admin.DescribeGroup(ctx, handlersGroup)
		for _, p := range info.Partitions {
			if err == nil && p.Lag > 0 {
				return fmt.Errorf("the group %s has not handled %d messages of partition %d", handlersGroup, p.Lag, p.Partition)
			}
		}
		return err
	})
}

// Check implements Workload. The rules were checked at each call.
func (w *handlers) Check(ctx context.Context) error { return w.Drain(ctx) }
