package lease

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// growthInterval is how often a waiting receive in a gateway looks for new partitions.
const growthInterval = 2 * time.Second

// queueState is what the fetchers of one queue share. A fetcher lasts for one receive at most, so whatever it learns for
// later receives is kept here.
type queueState struct {
	// mu guards scheduler and cache. Deliveries take it with their connection's lock held, so nothing may be sent under it.
	mu        sync.Mutex
	scheduler scheduler
	cache     statusCache
	spare     sync.Pool // of *[]partition
}

func (q *queueState) init(serial uint32) {
	q.scheduler, q.cache.queue = newScheduler(int(serial%protocol.MaxPartitions)), q
}

// update calls change with mu held, and then sends what the cache has collected.
func (q *queueState) update(change func()) {
	q.mu.Lock()
	change()
	out := q.cache.out
	q.cache.out = pendingSends{}
	q.mu.Unlock()
	out.send()
}

// takePartitions returns a slice for a picker. With hundreds of partitions, allocating one for each receive would take a
// quarter of a job's CPU time.
func (q *queueState) takePartitions(n int) []partition {
	if spare, ok := q.spare.Get().(*[]partition); ok && len(*spare) == n {
		return *spare
	}
	return make([]partition, n)
}

// fetcher does the I/O that its picker asks for, and adds the messages that arrive to the response.
//
// An error can leave subscriptions and leases in an unknown state. So a fetcher has a consumer number of its own, and
// a receive that tries again starts a new one.
type fetcher struct {
	*receive
	consumer uint64
	encode   func(Message) // adds a message to the response
	expect   func(n int)   // makes room for n more
	full     func() bool   // Response.Full

	picker    picker
	queue     *queueState // nil until the topic is known
	fillCache bool        // it should lend its session to the cache

	life        context.Context // ends when collect returns
	subscribing sync.WaitGroup  // the goroutines of subscribe
	started     []*subscription // their results; guarded by queue.mu

	inbox   *native.Inbox
	subs    map[int]*subscription // by partition, from handleSubscriptions on
	grown   <-chan struct{}       // closed when the topic has gained partitions; nil in a gateway
	failure error                 // the first of a partition; returned if no other partition has a message
	waited  bool                  // a search has found nothing

	leases
}

// collect leases messages until it has enough, has some and no more are ready, or the wait is over.
func (f *fetcher) collect(ctx context.Context) error {
	f.life, f.cancelWaits = context.WithCancel(ctx)
	defer f.cancelWaits()
	if err := f.survey(); err != nil {
		return err
	}
	for {
		search, cancel := context.WithTimeout(f.life, brokerTimeout)
		result, err := f.drive(search)
		cancel()
		if f.fillCache && f.picker.any(isSubscribed) { // which shows that the session's user may read the queue
			f.fillCache = false
			f.queue.cache.fill(f)
		}
		if err = cmp.Or(err, f.failure); err != nil || len(f.taken) > 0 {
			return err
		}
		f.waited = true
		switch {
		case result == retry && f.mayWait():
			continue
		case result == retry:
			return nil
		case f.Wait > 0 && !f.waiter.activate():
			return errMustPark
		}
		arrived, err := f.awaitMessages(f.life)
		if arrived == nil {
			return err
		}
		f.handleDeliveries(arrived)
	}
}

// survey learns the topic's partitions, and runs the picker until it knows enough to choose among them.
func (f *fetcher) survey() error {
	ctx, cancel := context.WithTimeout(f.life, brokerTimeout)
	defer cancel()
	facts, err := f.inspect(ctx)
	if err != nil {
		return err
	}
	q := f.receiver.queues.Get(f.Queue, (*queueState).init)
	partitions := q.takePartitions(int(facts.Partitions))
	partial := facts.Led.Partial(facts.Partitions)
	for i := range partitions {
		partitions[i] = partition{number: i, reachable: !partial || slices.Contains(facts.Led, uint32(i))}
		if i < len(facts.Routes) {
			partitions[i].leader = facts.Routes[i].Leader
		}
	}
	f.queue, f.grown = q, facts.Grown
	q.update(func() {
		f.picker = newPicker(f.Request, partitions, &q.scheduler, q.cache.lookUp)
		f.fillCache = q.cache.enter(&f.picker)
		f.picker.start(!q.cache.strict, q.cache.fair)
	})
	_, err = f.drive(ctx)
	return err
}

// drive carries out the picker's steps until a survey or search is over, and returns stop or retry.
func (f *fetcher) drive(ctx context.Context) (action, error) {
	for {
		f.checkFull()
		var next step
		f.queue.update(func() { next = f.picker.next(time.Now(), int(f.waiter.list.receives.Load())) })
		if err := f.perform(ctx, &next); err != nil {
			f.queue.update(func() { f.picker.abort(time.Now()) })
			return stop, err
		}
		if next.action == stop || next.action == retry {
			return next.action, nil
		}
	}
}

// perform carries out one step, and passes the events for which it has waited to the picker.
func (f *fetcher) perform(ctx context.Context, s *step) error {
	if s.deactivate {
		f.waiter.deactivate()
	}
	for _, r := range s.requests {
		f.subs[r.partition].Request(r.n, r.flags)
	}
	mayPark := f.Wait >= longWait && f.failure == nil // a failed partition would wake a parked receive at once
	if s.action == awaitLeader && mayPark && !f.waiter.activate() {
		return errMustPark
	}
	f.subscribe(ctx, s.subscribe)
	switch s.action {
	case awaitBroker, awaitLeader:
		return f.awaitEvents(ctx, s)
	case pause:
		time.Sleep(time.Until(s.until))
	}
	return nil
}

// checkFull closes the response if it is full. A closed response may belong to the handler again, so it is not asked.
func (f *fetcher) checkFull() {
	if !f.picker.closed && f.full() {
		f.picker.close()
	}
}

// awaitEvents waits as a step says, and handles the subscriptions and deliveries that have arrived by then.
func (f *fetcher) awaitEvents(ctx context.Context, s *step) (err error) {
	var timeout <-chan time.Time
	if !s.until.IsZero() {
		timeout = time.After(time.Until(s.until))
	}
	if s.action == awaitLeader {
		f.queue.cache.beginWait(f)
	}
	select {
	case <-f.inbox.Ready():
	case <-timeout:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if s.action == awaitLeader {
		f.queue.cache.endWait(f)
	}
	err = cmp.Or(f.handleSubscriptions(), err) // a subscription's error says more
	f.handleDeliveries(f.inbox.Take())
	return err
}

// awaitMessages waits for a delivery or a change in the cache, and returns nil when the receive's wait is over. It
// fails with native.ErrGrown if the topic gains partitions. A broker in another process is asked for their number
// periodically; the receives of a session share its answers.
func (f *fetcher) awaitMessages(ctx context.Context) ([]native.Delivery, error) {
	f.queue.cache.beginWait(f)
	defer f.queue.cache.endWait(f)
	for f.grown == nil {
		interval, cancel := context.WithTimeout(ctx, growthInterval)
		arrived, err := f.inbox.Wait(interval, f.timer.C, f.Stop)
		cancel()
		if err == nil || ctx.Err() != nil {
			return arrived, err
		}
		interval, cancel = context.WithTimeout(ctx, growthInterval)
		facts, err := f.session.Recent(interval, f.Queue.Topic, false) // the subscriptions report what is wrong with the topic
		cancel()
		if err == nil && int(facts.Partitions) > len(f.picker.partitions) {
			return nil, native.ErrGrown
		}
	}
	return f.inbox.Watch(ctx, f.timer.C, f.Stop, f.grown)
}

// handleDeliveries turns what the partitions have sent into events of the picker.
func (f *fetcher) handleDeliveries(arrived []native.Delivery) {
	for i := range arrived {
		d := &arrived[i]
		if d.Sub == nil { // the cache has interrupted a wait
			continue
		}
		switch part := &f.picker.partitions[d.Sub.Slot]; {
		case len(d.Grants) > 0:
			f.handleGrants(part, d)
			f.failure = cmp.Or(f.failure, d.Err) // from Reserve
		case d.Err != nil:
			if owesMessages := part.asking && part.credit > 0; owesMessages && native.Transient(d.Err) {
				f.interrupted = append(f.interrupted, f.subs[part.number])
			}
			f.fail(part, d.Err)
		case part.phase == broken: // it is left out
		case d.Flags&protocol.DeliverStatus != 0:
			f.queue.update(func() {
				f.picker.reported(part, &d.Status)
				f.queue.cache.correct(part.number, &d.Status)
			})
		}
	}
}

func (f *fetcher) fail(part *partition, err error) {
	f.failure = cmp.Or(f.failure, err)
	f.picker.fail(part, native.Transient(f.failure))
}

// handleGrants adds leased messages to the response, and those that do not fit to the surplus.
func (f *fetcher) handleGrants(part *partition, d *native.Delivery) {
	sub, grants := f.subs[part.number], d.Grants
	sub.arrived = grants[len(grants)-1]
	f.makeRoom(grants)
	hasRoom := func() bool {
		f.checkFull()
		return f.picker.accepts(part)
	}
	err := d.EachFrame(func(frame protocol.Frame) (bool, error) {
		prelude, records := frame.Prelude(), protocol.Records(frame)
		for len(grants) > 0 && hasRoom() && records.Next() {
			record := &records.Record
			end := record.Offset + uint64(record.Span)
			for len(grants) > 0 && hasRoom() && record.Offset <= grants[0].Base && grants[0].Base < end {
				g := &grants[0]
				receipt := Receipt{uint32(part.number), f.consumer, g.Lease, g.Base, sub.origin}
				f.accept(Message{receipt, g.Attempt, prelude.EffectiveLane(), record}, part.asked)
				if g.Base, g.Records = g.Base+1, g.Records-1; g.Records == 0 {
					grants = grants[1:]
				}
			}
		}
		return true, records.Err()
	})
	if err != nil { // unreadable messages would return at once if they were released, so their leases run out
		f.fail(part, err)
		if f.KeyBatches { // a later delivery may have their keys, and must not overtake them
			f.picker.close()
		}
		return
	}
	for _, g := range grants {
		f.surplus = append(f.surplus, span{Receipt: Receipt{uint32(part.number), f.consumer, g.Lease, g.Base, Origin{}}, records: g.Records})
		f.picker.close()
	}
}

// makeRoom grows the lists of the response once for all messages of a delivery.
func (f *fetcher) makeRoom(grants []protocol.Grant) {
	if f.picker.closed {
		return
	}
	n := 0
	for _, g := range grants {
		n += int(g.Records)
	}
	n = min(n, f.Max)
	f.expect(n)
	f.taken = slices.Grow(f.taken, n)
}

// accept adds a message to the response. Its lease began no earlier than asked.
func (f *fetcher) accept(m Message, asked time.Time) {
	if len(f.taken) == 0 {
		f.since, f.aging = asked, time.AfterFunc(f.queueVisibility/leaseShare, f.cancelWaits)
	} else if asked.Before(f.since) {
		f.since = asked
	}
	f.encode(m)
	f.taken = append(f.taken, m.Receipt)
	f.picker.accepted()
}
