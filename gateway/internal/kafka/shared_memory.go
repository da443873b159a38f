package kafka

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/protocol"
)

// This file keeps the budget within the memory of the process, which it shares with clients, other listeners and a node.

const (
	sharedPoll = 100 * time.Millisecond // other owners do not signal when they free memory

	// A request that needs more than largeRequest bytes at once may never fit, so it is refused after largeTimeout.
	largeRequest = protocol.MaxRun
	largeTimeout = 10 * time.Second

	// A favored request may be waiting for others, as a JoinGroup does. It therefore loses the favor when it has not grown
	// for favorTime, and small requests need none.
	favorTime      = time.Second
	unfavoredBytes = 128 << 10
)

// share registers the Kafka listener's budget with the memory budget of the whole process. It passes a function that
// reports the bytes in use, and one by which the process says that memory is short (see wantedElsewhere).
func (b *budget) share(process *clientmem.Budget) {
	held := func() int64 { return b.used.Load() + b.copies.Load() }
	b.shared = process.Open(int64(b.limit), held, func() { b.wantedAt.Store(new(time.Now())) })
}

// wantedElsewhere reports whether a request of any listener has lacked memory lately.
func (b *budget) wantedElsewhere() bool {
	at := b.wantedAt.Load()
	return at != nil && time.Since(*at) < contendedTimeout
}

// admitShared reports whether the process has memory for n more bytes of x; mu is held.
//
// When memory is short, requests that each hold a part could all wait for each other. So one request at a time, the
// favored one, may keep growing until it ends.
func (b *budget) admitShared(x *exchange, n int) bool {
	// A request that is still being read will need its whole size, and a large one also room for a copy.
	need := int64(max(n, x.unread))
	large := need > largeRequest
	if large {
		need += int64(x.missingForCopy(int(need)))
	}
	switch {
	case b.shared.Fits(need), int64(x.charged)+need <= unfavoredBytes && b.shared.FitsLarge(need):
		// Memory is not short, or the request is small enough to need no favor.
		return true
	// The gateway's own budget is exceeded, so x is the one request that may overdraw it. The favored request may be
	// waiting for x to finish.
	case !b.withinLimit() && !large:
		return true
	// A large delivery does not wait for the favor, because smaller requests could be favored for ever.
	case large && x.delivers && b.favored != nil:
		return b.shared.FitsDelivery(need)
	case b.favored != nil && b.favored != x && time.Since(b.favoredAt) < favorTime:
		// Another request has the favor. It loses that after favorTime without growing, since it may be waiting for
		// others.
		return false
	// The favor is free or x has it, and x can be served.
	case !large, b.shared.FitsLarge(need), x.delivers && b.shared.FitsDelivery(need):
		b.favored, b.favoredAt, x.favored = x, time.Now(), true
		return true
	}
	return false
}

// missingForCopy returns the bytes that x has yet to reserve for a copy of a large buffer. Such a buffer is copied once
// more without asking: by a conversion, or by a node in this process.
func (x *exchange) missingForCopy(size int) int {
	return max(0, min(size, protocol.MaxDataFrame)-x.forCopy)
}

// reserveCopy lets x hold the memory that admitShared has found for the copy of a large buffer; mu is held. Otherwise
// several requests would be admitted for the same free memory, and then copy at once.
func (b *budget) reserveCopy(x *exchange, size int) {
	if b.shared == nil || size <= largeRequest {
		return
	}
	n := x.missingForCopy(size)
	b.copies.Add(int64(n))
	x.forCopy += n
}

// limitCopy returns the memory of reserveCopy beyond n bytes.
func (x *exchange) limitCopy(n int) {
	if x.forCopy > n {
		x.conn.server.memory.copies.Add(int64(n - x.forCopy))
		x.forCopy = n
	}
}

// endFavor is called when a request ends that was allowed to go on growing while the process was short of memory (see
// admitShared). If x still has that role, it is cleared, so that a waiting request can take it.
func (b *budget) endFavor(x *exchange) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.favored == x {
		b.favored = nil
		b.grant()
	}
}

// pollSoon schedules poll if requests wait; mu is held.
func (b *budget) pollSoon() {
	if !b.polling && len(b.waiting) > 0 && b.shared != nil {
		b.polling = true
		time.AfterFunc(sharedPoll, b.poll)
	}
}

// poll runs every sharedPoll while requests wait, because other users of the process's memory do not signal when they
// free some.
func (b *budget) poll() {
	if b.withinLimit() { // so they wait for the process
		b.shared.Reclaim()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.polling = false
	b.grant()
	b.pollSoon()
}

// overdue returns an error if a waiting request is large and has waited longer than largeTimeout for the process's
// memory. A large request may never fit, so it is refused instead of waiting for ever. Smaller requests go on waiting.
func (b *budget) overdue(w *waiter) error {
	if max(w.bytes, w.x.unread) <= largeRequest || time.Since(w.since) < largeTimeout {
		return nil
	}
	return refuse(kerr.RequestTimedOut, "%v", b.shared.Refuse())
}
