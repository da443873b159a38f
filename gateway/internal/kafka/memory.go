package kafka

import (
	"context"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/internal/memlimit"
)

// An exchange is one request with its response (see conn.go). It reserves the memory that it needs from the budget,
// which all connections share.

// allowance is the memory that a connection uses without asking the budget, so that heartbeats and other small requests
// never wait behind large ones.
const allowance = 32 << 10

// encodedItemSize is the usual size of an item in an encoded response, without its strings.
const encodedItemSize = 48

// budget is the memory of all requests and responses.
//
// A request grows while it holds memory, so requests that wait for each other could deadlock. The request that takes the
// budget over its limit therefore never waits, and all others wait in order until the budget is within its limit again.
type budget struct {
	limit  int
	shared *clientmem.Account

	wantedAt atomic.Pointer[time.Time] // see wantedElsewhere
	copies   atomic.Int64              // bytes of reserveCopy, which count only toward the memory of the process

	mu        sync.Mutex
	used      atomic.Int64 // changed under mu
	kept      int          // the part of used that outlives requests
	growing   int          // consumers that want more than minWindow
	debtor    *exchange    // the last request that was granted memory within the limit
	favored   *exchange    // see admitShared
	favoredAt time.Time    // when it last grew
	waiting   []*waiter
	polling   bool
}

type waiter struct {
	x     *exchange
	bytes int
	since time.Time
	done  chan struct{}
	err   error // nil = it has the bytes
}

// take reserves n more bytes for the request x. If the budget or the process has no room, the request waits in line
// until grant serves or refuses it, or ctx ends.
func (b *budget) take(ctx context.Context, x *exchange, n int) error {
	b.mu.Lock()
	if b.mayGrow(x) && b.tryGrant(x, n) {
		b.mu.Unlock()
		return nil
	}
	w := &waiter{x: x, bytes: n, since: time.Now(), done: make(chan struct{})}
	b.waiting = append(b.waiting, w)
	b.pollSoon()
	b.mu.Unlock()
	select {
	case <-w.done:
		return w.err
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.waiting, w)
	if i < 0 { // done meanwhile
		return w.err
	}
	b.waiting = slices.Delete(b.waiting, i, i+1)
	return ctx.Err()
}

// add counts n bytes without waiting. A negative n releases bytes.
func (b *budget) add(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used.Add(int64(n))
	b.grant()
}

func (b *budget) withinLimit() bool { return b.used.Load() <= int64(b.limit) }

// mayGrow reports whether the budget's own limit lets the request x take more memory. Above the limit only the request
// that crossed it (the debtor) may grow, so that one request can always finish and free its memory. The caller holds
// mu.
func (b *budget) mayGrow(x *exchange) bool { return b.withinLimit() || b.debtor == x }

// tryGrant reserves n bytes for the request x, unless the process as a whole lacks the memory. x becomes the debtor:
// the one request that may go on growing if the budget is now over its limit. The caller holds mu.
func (b *budget) tryGrant(x *exchange, n int) bool {
	if !b.admitShared(x, n) {
		return false
	}
	b.used.Add(int64(n))
	b.reserveCopy(x, n)
	b.debtor = x
	return true
}

// grant gives memory to the waiting requests that can now have it, in order, and fails those that are overdue; mu is
// held.
func (b *budget) grant() {
	b.waiting = slices.DeleteFunc(b.waiting, func(w *waiter) bool {
		// The budget is over its limit, and only the request that took it there may grow.
		if !b.mayGrow(w.x) {
			return false
		}
		if !b.tryGrant(w.x, w.bytes) {
			if w.err = b.overdue(w); w.err == nil {
				return false
			}
		}
		close(w.done)
		return true
	})
}

// state returns the bytes in use and the number of requests that wait.
func (b *budget) state() (used, waiting int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return int(b.used.Load()), len(b.waiting)
}

// mayKeep reports whether n bytes can be taken for something that outlives a request (see conn.keep). They must fit in
// the budget and in the process, and all kept memory must stay within half of the budget, so that requests still have
// room. The caller holds mu.
func (b *budget) mayKeep(n int) bool {
	return int(b.used.Load())+n <= b.limit && b.kept+n <= b.limit/2 && b.shared.Fits(int64(n))
}

// keep takes n bytes for something that outlives a request, such as the read-ahead of a consumer, or reports false. It
// never waits. All connections together keep at most half of the budget. The end of the connection returns the bytes.
func (c *conn) keep(n int) bool {
	b := &c.server.memory
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.mayKeep(n) {
		return false
	}
	b.used.Add(int64(n))
	b.kept, c.kept = b.kept+n, c.kept+n
	return true
}

// unkeep returns n bytes that keep has taken to the budget, and lets waiting requests have them.
func (c *conn) unkeep(n int) {
	b := &c.server.memory
	b.mu.Lock()
	b.kept, c.kept = b.kept-n, c.kept-n
	b.mu.Unlock()
	b.add(-n)
}

// reserve reserves n bytes for the request until unreserve or until its response is written. A connection's first
// bytes, up to allowance, need no budget. Beyond that the call waits, and fails when ctx ends or a large reservation
// times out. A request that may not wait (see sendLate) only has the bytes counted. Calls for one request must not be
// concurrent.
func (x *exchange) reserve(ctx context.Context, n int) error {
	if x.overdraws {
		x.count(n)
		return nil
	}
	if x.conn.held.Add(int64(n)) <= allowance {
		x.allowed += n
		return nil
	}
	if err := x.conn.server.memory.take(ctx, x, n); err != nil {
		x.conn.held.Add(int64(-n))
		return err
	}
	x.charged += n
	return nil
}

// reserveItems reserves the memory of n items that a handler is about to add to its response, and of their encoding.
// text is the bytes of their strings. Items that the request names are reserved already.
func (x *exchange) reserveItems(ctx context.Context, n, text int) error {
	encoded := n*encodedItemSize + text
	x.responseSize += encoded
	return x.reserve(ctx, n*itemSize+text+2*encoded) // a buffer is rounded up to a power of two
}

// count is reserve for memory that is already allocated. It does not wait.
func (x *exchange) count(n int) {
	if x.conn.held.Add(int64(n)) <= allowance {
		x.allowed += n
		return
	}
	x.conn.server.memory.add(n)
	x.charged += n
}

// unreserve releases n of the request's bytes before the request ends. A large request also holds memory for one copy
// of its buffer (see reserveCopy), which shrinks accordingly.
func (x *exchange) unreserve(n int) {
	if left := x.charged - n; left > largeRequest {
		x.limitCopy(left)
	} else { // nothing large is left to copy
		x.limitCopy(0)
	}
	x.refund(n)
}

// refund releases n bytes, to the budget first and then to the connection's allowance. Unlike unreserve, it keeps the
// memory of reserveCopy, because the copy may outlast the buffer.
func (x *exchange) refund(n int) {
	x.conn.held.Add(int64(-n))
	charged := min(n, x.charged)
	x.charged, x.allowed = x.charged-charged, x.allowed-(n-charged)
	if charged > 0 {
		x.conn.server.memory.add(-charged)
	}
}

// borrow reserves an empty buffer with room for at least n bytes. It is reused after giveBack, or once the response is
// written.
func (x *exchange) borrow(ctx context.Context, n int) (*buffer, error) {
	size := x.conn.server.memory.requestBufferSize(n)
	if err := x.reserve(ctx, size); err != nil {
		return nil, err
	}
	b := newBuffer(size)
	x.buffers = append(x.buffers, b)
	return b, nil
}

// giveBack returns a buffer of borrow early.
func (x *exchange) giveBack(b *buffer) {
	x.buffers = slices.DeleteFunc(x.buffers, func(other *buffer) bool { return other == b })
	x.refund(b.size)
	b.free()
}

// release frees the request's buffers and returns all memory that it has reserved. If it was the one request allowed to
// grow while the process was short of memory (see admitShared), another can now take that role.
func (x *exchange) release() {
	for _, b := range x.buffers {
		b.free()
	}
	x.buffers = nil
	x.limitCopy(0)
	x.refund(x.allowed + x.charged)
	if x.favored {
		x.favored = false
		x.conn.server.memory.endFavor(x)
	}
}

// buffer is memory that counts as size bytes. That is its capacity if it is reusable.
type buffer struct {
	bytes []byte
	size  int
}

const (
	largestRounded = 8 << 20 // the largest buffer that is always rounded up to a power of two
	largestReused  = 16 << 20
)

// buffers has a pool for each power of two up to largestReused. Other buffers are left to the garbage collector.
var buffers [25]sync.Pool

func sizeClass(n int) int { return bits.Len(uint(max(n, 512) - 1)) }

// poolOf returns the pool of the buffers with a capacity, or nil if there is none.
func poolOf(capacity int) *sync.Pool {
	class := sizeClass(capacity)
	if capacity > largestReused || capacity != 1<<class {
		return nil
	}
	return &buffers[class]
}

// bufferSize returns the capacity of a buffer for n bytes.
func bufferSize(n int) int {
	if n > largestRounded {
		return n
	}
	return 1 << sizeClass(n)
}

// requestBufferSize is bufferSize for a request. A producer that fills a batch of 1 MB for each of many partitions sends
// requests above largestRounded, and new memory for each would cost a tenth of the CPU time in page faults and clearing. So
// these get a pooled buffer too, except with a reduced budget, into which the rounded size may never fit.
func (b *budget) requestBufferSize(n int) int {
	if n > largestRounded && n <= largestReused && b.limit >= DefaultMemory {
		return largestReused
	}
	return bufferSize(n)
}

// newBuffer returns an empty buffer with room for at least n bytes, from a pool if it can. It reserves nothing from the
// budget; exchange.borrow does.
func newBuffer(n int) *buffer {
	size := bufferSize(n)
	if pool := poolOf(size); pool != nil {
		if b, ok := pool.Get().(*buffer); ok {
			return b
		}
	}
	return &buffer{memlimit.Patient.Allocate(size)[:0], size}
}

// free returns the buffer to its pool, unless it has none or an append has replaced its memory.
func (b *buffer) free() {
	if pool := poolOf(b.size); pool != nil && cap(b.bytes) == b.size {
		b.bytes = b.bytes[:0]
		pool.Put(b)
	}
}
