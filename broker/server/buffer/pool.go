// Package buffer hands out memory to connections under one budget.
package buffer

import (
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

// classes lists the sizes of pooled buffers, and how many free ones of each are kept: at most 64 MiB in total.
var classes = [...]struct{ size, keep int }{
	{4 << 10, 1024},
	{16 << 10, 256},
	{64 << 10, 256},
	{256 << 10, 64},
	{1 << 20, 16},
	{4 << 20, 4},
}

// Small is the size of the smallest buffers, bytes.
const Small = 4 << 10

// keptShare limits the free buffers of one class to about 1/keptShare of a small budget.
const keptShare = 12

// outShare reserves 1/outShare of the budget for deliveries.
const outShare = 8

// Pool allocates memory under one budget for all connections. Part of the budget is reserved for deliveries, so
// stalled readers cannot starve producers, or the reverse.
//
// Bounds: only Force and Charge can exceed Limit, and deliveries never exceed OutLimit. Free buffers beyond a class's
// count are left to the garbage collector. One buffer of an Input may be outside the budget; see growOversized.
type Pool struct {
	// immutable, bytes
	limit    int64 // for reading and appending
	outLimit int64 // for delivering

	allowsOversized bool         // immutable
	oversized       atomic.Int64 // bytes of the one buffer of an Input that is outside the budget

	reading, delivering, exceeding Account // of used, out and oversized; see Share

	// atomic
	used    atomic.Int64  // bytes in use, counted against limit
	out     atomic.Int64  // bytes in use, counted against outLimit
	waiting atomic.Int32  // connections in Await or AwaitOut
	wakes   atomic.Uint64 // calls of Wake
	free    [len(classes)]freeList

	mu    sync.Mutex
	freed sync.Cond // on mu; broadcast when bytes are returned, and periodically to check deadlines
}

// freeList is the free buffers of one class.
type freeList struct {
	mu   sync.Mutex
	list [][]byte
}

// New returns a pool with a budget in bytes. An eighth of it, and at least minShare, is reserved for deliveries.
func New(budget, minShare int64) *Pool {
	share := max(budget/outShare, minShare)
	b := &Pool{limit: max(budget-share, budget/2), outLimit: share}
	b.allowsOversized = budget >= memlimit.ForBuffers(protocol.MaxInflight, memlimit.Current())
	if b.allowsOversized { // a client that cannot decompress gets only the batches that fit here, so this must not shrink
		b.outLimit = max(share, protocol.MaxInflight/outShare)
	}
	b.freed.L = &b.mu
	b.reading, b.delivering, b.exceeding = unshared{}, unshared{}, unshared{}
	return b
}

// class returns the smallest class that holds n bytes, len(classes) when none does.
func class(n int) int {
	for i := range classes {
		if n <= classes[i].size {
			return i
		}
	}
	return len(classes)
}

// Largest is the size of the largest class.
func Largest() int { return classes[len(classes)-1].size }

// LargestWithin is the size of the largest class that is not above limit; 0 when none is.
func LargestWithin(limit int64) (size int) {
	for _, c := range classes {
		if int64(c.size) <= limit {
			size = c.size
		}
	}
	return size
}

// Rounded returns the size of the buffer that Take returns for n bytes.
func Rounded(n int) int {
	if i := class(n); i < len(classes) {
		return classes[i].size
	}
	return n
}

// Take returns a buffer of at least n bytes, nil when the budget does not allow it now.
func (b *Pool) Take(n int) []byte { return b.take(n, b.reading) }

// take returns a buffer of at least n bytes for reading, or nil if that would exceed the pool's limit or shared, its
// account in the memory of the whole process. A small buffer ignores shared, so that requests can still be read when
// the process is short of memory.
func (b *Pool) take(n int, shared Account) []byte {
	size := int64(Rounded(n))
	if b.used.Add(size) > b.limit || size > Small && !shared.Fits(0) {
		b.used.Add(-size)
		return nil
	}
	return b.make(int(size))
}

// TakeOut returns a buffer of at least n bytes for sending messages to a client, or nil if the part of the budget that
// is reserved for deliveries has no room now. Return it with GiveOut.
func (b *Pool) TakeOut(n int) []byte {
	size := int64(Rounded(n))
	if !b.delivering.FitsDelivery(size) {
		return nil
	}
	if b.out.Add(size) > b.outLimit {
		b.out.Add(-size)
		return nil
	}
	return b.make(int(size))
}

// Used is the bytes handed out for reading and appending.
func (b *Pool) Used() int64 { return b.used.Load() }

// Limit is the bytes for reading and appending.
func (b *Pool) Limit() int64 { return b.limit }

// OutLimit is the bytes for delivering.
func (b *Pool) OutLimit() int64 { return b.outLimit }

// Charge counts n bytes that the caller allocated elsewhere against Limit. A negative n refunds them.
func (b *Pool) Charge(n int64) { b.used.Add(n) }

// Waiting reports whether a goroutine is waiting for memory.
func (b *Pool) Waiting() bool { return b.waiting.Load() > 0 }

// Total is the bytes handed out for everything.
func (b *Pool) Total() uint64 { return uint64(max(0, b.used.Load()+b.out.Load())) }

// Over reports whether the budget for reading is used up.
func (b *Pool) Over() bool { return b.used.Load() > b.limit }

// TakeOrSmall is Take, but returns a small buffer if the budget is used up, so that requests and short runs can
// still be read. The connection limit bounds that memory.
func (b *Pool) TakeOrSmall(n int) []byte {
	if buf := b.Take(n); buf != nil {
		return buf
	}
	return b.Force(Small)
}

// Force is Take for work that must proceed regardless of the budget. The caller limits it.
func (b *Pool) Force(n int) []byte {
	size := Rounded(n)
	b.used.Add(int64(size))
	return b.make(size)
}

// make returns a free buffer of that size, or allocates one. The caller has accounted for it.
func (b *Pool) make(size int) []byte {
	if i := class(size); i < len(classes) {
		f := &b.free[i]
		f.mu.Lock()
		if last := len(f.list) - 1; last >= 0 {
			buf := f.list[last]
			f.list[last] = nil
			f.list = f.list[:last]
			f.mu.Unlock()
			return buf
		}
		f.mu.Unlock()
	}
	return memlimit.Allocate(size)
}

// Give returns a buffer from Take or Force, which must have its original length.
func (b *Pool) Give(buf []byte) {
	b.used.Add(-int64(len(buf)))
	b.keep(buf)
}

// GiveOut returns a buffer from TakeOut, which must have its original length.
func (b *Pool) GiveOut(buf []byte) {
	b.out.Add(-int64(len(buf)))
	b.keep(buf)
}

// keep puts a returned buffer on the free list of its size, unless that list has reached its count or its share of the
// budget. A buffer of any other size is left to the garbage collector. Memory is free in either case, so the goroutines
// that wait for some are woken.
func (b *Pool) keep(buf []byte) {
	size := len(buf)
	if i := class(size); i < len(classes) && classes[i].size == size {
		f := &b.free[i]
		f.mu.Lock()
		if len(f.list) < classes[i].keep && int64(len(f.list)*size) < b.limit/keptShare {
			f.list = append(f.list, buf)
		}
		f.mu.Unlock()
	}
	if b.waiting.Load() > 0 {
		b.Wake()
	}
}

// Wake makes all goroutines in Await check again.
func (b *Pool) Wake() {
	b.mu.Lock()
	b.wakes.Add(1)
	b.freed.Broadcast()
	b.mu.Unlock()
}

// AwaitOut waits until n bytes are available for delivering, and returns false if over becomes true first. Such
// bytes are never held for longer than the write timeout.
func (b *Pool) AwaitOut(n int, over func() bool) bool {
	fits := func() bool {
		return b.out.Load()+int64(n) <= b.outLimit && b.delivering.FitsDelivery(int64(Rounded(n)))
	}
	return b.wait(fits, over)
}

// wait blocks until ready returns true. It returns false if over returns true first.
func (b *Pool) wait(ready, over func() bool) bool {
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	b.mu.Lock()
	defer b.mu.Unlock()
	for !ready() {
		if over() {
			return false
		}
		b.freed.Wait()
	}
	return true
}
