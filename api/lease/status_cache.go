package lease

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const (
	// cacheLinger is how long a cache keeps its subscriptions after the last receive.
	cacheLinger = 5 * time.Second
	// cacheRefresh is the age at which a status is requested again, or a failed subscription is tried again.
	cacheRefresh = time.Second
)

// statusCache knows which partitions of a queue have messages. The receives of one process share it.
//
// Without it, each receive would subscribe to every partition just to learn that most are empty, and the cost of a job
// would grow with their number. The cache subscribes to each partition once, with jobwire.FlagObserve, in the session of
// some receive. It leases nothing: a receive still subscribes where it leases, with its own rights and name, and where
// the cache has no status.
//
// A partition tells the cache of new messages, but not that they are gone. The receives pass that on; see correct.
//
// Its methods run inside queueState.update, unless they call that themselves.
type statusCache struct {
	queue *queueState
	out   pendingSends

	entries []cacheEntry  // by partition
	inbox   *native.Inbox // nil while the cache is closed
	strict  bool          // receives then need current statuses, and ignore the cache
	fair    bool
	waiting []*fetcher // the oldest first; their partitions do not change while they are listed

	users       int
	lastUse     time.Time
	timer       *time.Timer // calls closeIfIdle
	nextRefresh time.Time
}

// cacheEntry is what a cache knows of one partition.
type cacheEntry struct {
	sub      *native.Subscription // nil = none
	leader   leaderID
	starting bool

	valid    bool // a status has arrived
	lanes    laneSet
	notified bool      // the partition has told only the cache of its new messages; see protocol.PoolTurn
	asked    time.Time // when the unanswered request was sent; zero = there is none
	askAgain bool      // the answer to that request may be outdated
}

// pendingSends collects what a cache has to send, because nothing may be sent under its lock.
type pendingSends struct{ ask, decline, end []*native.Subscription }

func (o pendingSends) send() {
	for _, sub := range o.decline {
		sub.Request(0, protocol.CreditCancel)
	}
	for _, sub := range o.ask {
		sub.Request(0, protocol.CreditWatch)
	}
	if len(o.end) > 0 { // it allocates even for none
		native.Unsubscribe(o.end...)
	}
}

// lookUp returns the lanes of a partition that have messages, if the cache knows them.
func (c *statusCache) lookUp(partition int) (ready laneSet, ok bool) {
	if partition >= len(c.entries) {
		return 0, false
	}
	return c.entries[partition].lanes, c.entries[partition].valid
}

// enter begins a receive's use of the cache, which ends with leave. It drops the entries that cannot be trusted, and
// reports whether the receive should call fill. The first receive after a pause need not, because it may remain the
// only one. A queue with one partition needs no statuses, because there is nothing to choose.
func (c *statusCache) enter(p *picker) (fill bool) {
	now := time.Now()
	busy := c.users > 0 || now.Sub(c.lastUse) < cacheLinger
	c.users++
	fill = busy && len(p.partitions) > 1 && !c.strict && !now.Before(c.nextRefresh)
	if fill {
		c.nextRefresh = now.Add(cacheRefresh)
	}
	for i := range min(len(c.entries), len(p.partitions)) {
		e := &c.entries[i]
		if fill && e.sub != nil && e.asked.IsZero() {
			c.ask(e) // reveals a silent leader, and changes that a partition does not report
		}
		silent := !e.asked.IsZero() && now.Sub(e.asked) >= p.baseline+silentMargin
		if e.sub != nil && (silent || e.leader != p.partitions[i].leader || e.sub.Retired()) {
			c.drop(i)
		}
	}
	return fill
}

// leave ends a use of the cache.
func (c *statusCache) leave() {
	c.handOver()
	c.users--
	c.lastUse = time.Now()
}

// ask requests a status that is newer than this call.
func (c *statusCache) ask(e *cacheEntry) {
	if !e.asked.IsZero() { // a second request would end the connection
		e.askAgain = true
		return
	}
	e.asked, e.askAgain, e.notified = time.Now(), false, false
	c.out.ask = append(c.out.ask, e.sub)
}

// decline lets a partition tell its other consumers of the new messages.
func (c *statusCache) decline(e *cacheEntry) {
	if e.notified {
		e.notified = false
		c.out.decline = append(c.out.decline, e.sub)
	}
}

// drop ends the subscription to a partition. The receives that relied on it wake up, and subscribe themselves.
func (c *statusCache) drop(partition int) {
	c.out.end = append(c.out.end, c.entries[partition].sub)
	c.entries[partition] = cacheEntry{}
	for c.wakeOne(partition) {
	}
}

// wakeOne wakes the receive that has waited longest among those that rely on an entry, and reports whether there is one.
func (c *statusCache) wakeOne(partition int) bool {
	at := slices.IndexFunc(c.waiting, func(f *fetcher) bool {
		return partition < len(f.picker.partitions) && f.picker.partitions[partition].cached
	})
	if at < 0 {
		return false
	}
	c.waiting[at].inbox.Interrupt()
	c.waiting = slices.Delete(c.waiting, at, at+1)
	return true
}

// handOver leaves the messages that a receive has not taken to a waiting one, and to the queue's other consumers.
func (c *statusCache) handOver() {
	woken := false
	for i := range c.entries {
		e := &c.entries[i]
		c.decline(e)
		woken = woken || e.lanes != 0 && c.wakeOne(i)
	}
}

// fill subscribes in the background, with a fetcher's session, to the working partitions that the cache lacks.
func (c *statusCache) fill(f *fetcher) {
	var missing []uint32
	c.queue.update(func() { missing = c.claimMissing(f.picker.partitions) })
	if len(missing) == 0 {
		return
	}
	session, queue := f.session, f.Queue
	session.Go(func() {
		defer c.queue.update(c.leave)
		ctx, cancel := context.WithTimeout(context.Background(), probePatience)
		defer cancel()
		native.InParallel(len(missing), native.SubscribeShare, func(i int) { c.subscribe(ctx, session, queue, missing[i]) })
	})
}

// claimMissing opens the cache, and returns the partitions to which fill should subscribe. If there are any, fill counts
// as a user, so that the cache stays open.
func (c *statusCache) claimMissing(partitions []partition) (missing []uint32) {
	if c.inbox == nil {
		c.inbox = native.NewInbox()
		c.inbox.Handle = func(d native.Delivery) { c.queue.update(func() { c.handleDelivery(&d) }) }
		c.timer = time.AfterFunc(cacheLinger, func() { c.queue.update(c.closeIfIdle) })
	}
	for i := range partitions {
		if i == len(c.entries) {
			c.entries = append(c.entries, cacheEntry{})
		}
		part, e := &partitions[i], &c.entries[i]
		usable := part.reachable && !part.slow && part.phase != broken
		if e.sub == nil && !e.starting && usable {
			*e = cacheEntry{starting: true, leader: part.leader}
			missing = append(missing, uint32(i))
		}
	}
	if len(missing) > 0 {
		c.users++
	}
	return missing
}

// subscribe starts the subscription of an entry that claimMissing has returned.
func (c *statusCache) subscribe(ctx context.Context, s *native.Session, q Queue, partition uint32) {
	m := protocol.PoolSubscribe{Lease: math.MaxUint64}
	m.Consumer, m.Flags = newConsumer(), jobwire.FlagObserve
	sub, _, err := subscribeDetached(ctx, s, q, partition, c.inbox, protocol.OpPoolSubscribe, m)
	c.queue.update(func() {
		e := &c.entries[partition]
		e.starting = false
		if err != nil {
			c.out.end = append(c.out.end, sub)
			return
		}
		e.sub = sub
		c.ask(e) // if it has ended already, it stays silent and is dropped
	})
}

// handleDelivery applies a status, or the end of a subscription. It runs under the lock of the connection, so another
// goroutine has to send.
func (c *statusCache) handleDelivery(d *native.Delivery) {
	switch i := d.Sub.Slot; {
	case i >= len(c.entries) || c.entries[i].sub != d.Sub: // it was dropped
	case d.Err != nil:
		c.drop(i)
	default:
		c.store(i, &d.Status)
	}
	if len(c.out.ask)+len(c.out.decline)+len(c.out.end) > 0 {
		go c.out.send()
		c.out = pendingSends{}
	}
}

// store applies a status that has arrived on the cache's own subscription.
func (c *statusCache) store(partition int, status *protocol.PoolStatus) {
	e := &c.entries[partition]
	c.strict, c.fair = settingsOf(status)
	if c.fair {
		c.queue.scheduler.quick.rounds.Report(partition, status) // a slow partition reports to the receive itself
	}
	if status.Flags&protocol.PoolAnswer != 0 {
		e.asked = time.Time{}
		if e.askAgain {
			c.ask(e)
		}
	}
	e.notified = e.notified || status.Flags&protocol.PoolTurn != 0
	e.valid, e.lanes = true, lanesWith(status, 1)
	if e.lanes == 0 || !c.wakeOne(partition) {
		c.decline(e)
	}
}

// correct applies a status that a receive has got. Statuses on different subscriptions have no order, so the cache asks
// for one of its own if they differ.
func (c *statusCache) correct(partition int, status *protocol.PoolStatus) {
	c.strict, c.fair = settingsOf(status)
	ready := lanesWith(status, 1)
	if known, ok := c.lookUp(partition); ok && known != ready {
		c.entries[partition].lanes = ready
		c.ask(&c.entries[partition])
	}
}

// beginWait has a fetcher's inbox interrupted when an entry on which it relies changes. endWait must follow.
func (c *statusCache) beginWait(f *fetcher) {
	changed := func(part *partition) bool {
		ready, ok := c.lookUp(part.number)
		return part.cached && (!ok || ready != 0)
	}
	c.queue.update(func() {
		if f.picker.any(changed) {
			f.inbox.Interrupt()
			return
		}
		c.handOver()
		c.waiting = append(c.waiting, f)
	})
}

func (c *statusCache) endWait(f *fetcher) {
	c.queue.update(func() { c.waiting = slices.DeleteFunc(c.waiting, func(other *fetcher) bool { return other == f }) })
}

// closeIfIdle ends the subscriptions once no receive has used them for cacheLinger.
func (c *statusCache) closeIfIdle() {
	switch rest := cacheLinger - time.Since(c.lastUse); {
	case c.users > 0:
		c.timer.Reset(cacheLinger)
	case rest > 0:
		c.timer.Reset(rest)
	default:
		for i := range c.entries {
			c.out.end = append(c.out.end, c.entries[i].sub)
		}
		c.entries, c.inbox, c.timer, c.waiting = nil, nil, nil, nil
	}
}
