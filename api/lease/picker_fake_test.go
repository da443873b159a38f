package lease

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// The kinds of message in a fakePartition.
const (
	ordinary    = 'm'
	lastAttempt = 'l'
	suspect     = 's'
)

// fakePartition answers a picker as a broker does.
type fakePartition struct {
	lanes  [protocol.Lanes]string // a letter for each ready message
	keys   int                    // in a fair queue
	leader leaderID
	delay  time.Duration // of each answer
	down   bool          // its leader is missing, so a subscription fails
}

// holding returns a partition with messages in the normal lane.
func holding(messages string) fakePartition {
	return fakePartition{}.with(protocol.LaneNormal, messages)
}

func (f fakePartition) with(lane protocol.Lane, messages string) fakePartition {
	f.lanes[lane] = messages
	return f
}

func (f fakePartition) ledBy(leader leaderID, delay time.Duration) fakePartition {
	f.leader, f.delay = leader, delay
	return f
}

// lease removes and returns up to n messages. met has the flags that describe the message at which it stopped.
func (f *fakePartition) lease(n int, flags uint32) (messages string, met uint8) {
	for l := range protocol.Lanes {
		for ready := &f.lanes[l]; flags&(protocol.CreditSkip<<l) == 0 && len(messages) < n && *ready != ""; *ready = (*ready)[1:] {
			kind := (*ready)[0]
			switch {
			case kind == suspect && flags&protocol.CreditSuspect == 0:
				return messages, protocol.PoolLastAttempt | protocol.PoolSuspect
			case kind == lastAttempt && flags&protocol.CreditPrefetch != 0:
				return messages, protocol.PoolLastAttempt
			}
			messages += string(kind)
		}
	}
	return messages, 0
}

// fakeQueue runs pickers against fake partitions in virtual time. It fails the test if a picker breaks a rule that
// holds for every receive.
type fakeQueue struct {
	t          *testing.T
	partitions []fakePartition
	strict     bool
	fair       bool
	cache      map[int]laneSet
	shared     scheduler

	now         time.Time
	timers      []fakeTimer // the earliest first
	receives    int
	lastSuspect time.Time
}

type fakeTimer struct {
	at   time.Time
	fire func()
}

func newFakeQueue(t *testing.T, partitions ...fakePartition) *fakeQueue {
	return &fakeQueue{t: t, partitions: slices.Clone(partitions), shared: newScheduler(0), now: time.Unix(1e9, 0)}
}

func (q *fakeQueue) after(d time.Duration, fire func()) {
	q.timers = append(q.timers, fakeTimer{q.now.Add(d), fire})
	slices.SortStableFunc(q.timers, func(a, b fakeTimer) int { return a.at.Compare(b.at) })
}

// finish lets time pass until no receive is in progress.
func (q *fakeQueue) finish() {
	for q.receives > 0 {
		require.NotEmpty(q.t, q.timers, "a picker waits for an event that cannot come")
		next := q.timers[0]
		q.timers, q.now = q.timers[1:], next.at
		next.fire()
	}
	q.timers = nil
	require.Zero(q.t, q.shared.leaders.probes, "every probe has ended")
}

func (q *fakeQueue) status(partition int, flags uint8) *protocol.PoolStatus {
	status := &protocol.PoolStatus{Flags: flags | protocol.PoolAnswer}
	var keys [protocol.Lanes]int
	for l, ready := range q.partitions[partition].lanes {
		status.Ready[l], keys[l] = uint32(len(ready)), q.partitions[partition].keys
	}
	if q.strict {
		status.Flags |= protocol.PoolStrict
	}
	if q.fair {
		jobwire.PackKeys(status, keys)
	}
	return status
}

// fillCache gives the cache the current status of every partition.
func (q *fakeQueue) fillCache() {
	q.cache = map[int]laneSet{}
	for i := range q.partitions {
		q.cache[i] = lanesWith(q.status(i, 0), 1)
	}
}

// receive runs one receive, without waiting for new messages.
func (q *fakeQueue) receive(in Request) *fakeReceive {
	r := q.start(in)
	q.finish()
	return r
}

// start begins a receive, which finish completes.
func (q *fakeQueue) start(in Request) *fakeReceive {
	partitions := make([]partition, len(q.partitions))
	for i, f := range q.partitions {
		partitions[i] = partition{number: i, leader: f.leader, reachable: !f.down}
	}
	lookUp := func(i int) (laneSet, bool) {
		ready, ok := q.cache[i]
		return ready, ok
	}
	r := &fakeReceive{q: q, picker: newPicker(&in, partitions, &q.shared, lookUp), began: q.now, open: map[int]bool{}, unanswered: map[int]int{}}
	r.picker.start(!q.strict, q.fair)
	q.receives++
	q.after(0, r.drive)
	return r
}

// fakeReceive is the driver of one picker.
type fakeReceive struct {
	q      *fakeQueue
	picker picker
	began  time.Time

	events     []func()     // that have arrived
	listens    bool         // it waits for events
	open       map[int]bool // the partitions that it has subscribed to; true once that has succeeded
	unanswered map[int]int  // the size of the request, by partition
	steps      int

	trace    []string // what the picker has asked for
	messages string   // their kinds
	from     []int    // their partitions
	took     time.Duration
}

// drive passes the events to the picker, and performs its steps until it has to wait or is done.
func (r *fakeReceive) drive() {
	for _, event := range r.events {
		event()
	}
	r.events, r.listens = nil, false
	r.steps++
	require.Less(r.q.t, r.steps, 1000, "the receive does not end: %v", r.trace)
	s := r.picker.next(r.q.now, r.q.receives)
	for _, request := range s.requests {
		r.request(request)
	}
	for _, part := range s.subscribe {
		r.subscribe(part)
	}
	switch {
	case s.action == awaitBroker || s.action == awaitLeader:
		r.listens = true
		if !s.until.IsZero() {
			r.send(s.until.Sub(r.q.now), func() {})
		}
	case s.action == pause:
		r.trace = append(r.trace, "pause")
		r.q.after(s.until.Sub(r.q.now), r.drive)
	case r.picker.state == starting: // the survey is over
		r.drive()
	default:
		if s.action == retry {
			r.trace = append(r.trace, "retry")
		}
		r.picker.end()
		r.took = r.q.now.Sub(r.began)
		r.q.receives--
	}
}

// send has an event arrive after a delay.
func (r *fakeReceive) send(delay time.Duration, event func()) {
	r.q.after(delay, func() {
		r.events = append(r.events, event)
		if r.listens {
			r.drive()
		}
	})
}

func (r *fakeReceive) subscribe(part *partition) {
	f := r.q.partitions[part.number]
	require.NotContains(r.q.t, r.open, part.number, "a second subscription")
	r.open[part.number] = false
	r.trace = append(r.trace, fmt.Sprint("subscribe ", part.number))
	r.send(f.delay, func() {
		if f.down {
			r.picker.fail(part, true)
			return
		}
		r.open[part.number] = true
		r.q.shared.leaders.record(f.leader, f.delay)
		r.picker.subscribed(part)
	})
}

func (r *fakeReceive) request(c creditRequest) {
	q, f, part := r.q, &r.q.partitions[c.partition], &r.picker.partitions[c.partition]
	r.check(c)
	messages, met := f.lease(c.n, c.flags)
	status := q.status(c.partition, met)
	r.send(f.delay, func() {
		delete(r.unanswered, c.partition)
		for _, kind := range messages {
			require.True(q.t, r.picker.accepts(part), "a message was leased in vain: %v", r.trace)
			r.picker.accepted()
			r.messages, r.from = r.messages+string(kind), append(r.from, c.partition)
		}
		r.picker.reported(part, status)
		if _, ok := q.cache[c.partition]; ok {
			q.cache[c.partition] = lanesWith(status, 1)
		}
	})
}

// check adds a request to the trace, and verifies the rules for requests.
func (r *fakeReceive) check(c creditRequest) {
	q := r.q
	switch {
	case c.n == 0:
		r.trace = append(r.trace, fmt.Sprint("status ", c.partition))
	case c.flags&protocol.CreditSuspect != 0:
		r.trace = append(r.trace, fmt.Sprint("suspect from ", c.partition))
		require.GreaterOrEqual(q.t, q.now.Sub(q.lastSuspect), jobwire.SuspectGap)
		q.lastSuspect = q.now
	case c.flags&protocol.CreditPrefetch == 0:
		r.trace = append(r.trace, fmt.Sprint("last attempt from ", c.partition))
	default:
		r.trace = append(r.trace, fmt.Sprint(c.n, " from ", c.partition))
	}
	require.True(q.t, r.open[c.partition], "a request without a subscription: %v", r.trace)
	require.NotContains(q.t, r.unanswered, c.partition, "a second request would end the connection: %v", r.trace)
	r.unanswered[c.partition] = c.n
	wanted := len(r.messages)
	for _, n := range r.unanswered {
		wanted += n
	}
	require.LessOrEqual(q.t, wanted, r.picker.in.Max, "more than the worker has asked for: %v", r.trace)
}

// all returns the trace as text.
func (r *fakeReceive) all() string { return strings.Join(r.trace, ", ") }

// leasing returns the trace without subscriptions and statuses.
func (r *fakeReceive) leasing() string {
	preparation := func(s string) bool { return strings.HasPrefix(s, "subscribe") || strings.HasPrefix(s, "status") }
	return strings.Join(slices.DeleteFunc(slices.Clone(r.trace), preparation), ", ")
}
