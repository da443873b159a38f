package buffer

import (
	"cmp"
	"time"

	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

// wholeRunAfter is how many bytes of a run above the largest class must arrive before it gets all of its memory.
const wholeRunAfter = 1 << 20

// Prepaid says that the sender is in this process, and has asked the shared budget already. It holds its memory until the
// bytes are read, so asking again could deadlock.
func (in *Input) Prepaid() { in.prepaid = true }

// runSize returns the total size of the publish (a PRODUCE header and its frames) whose beginning fills the buffer. It
// returns 0 if the buffer begins with any other frame, or holds the whole publish.
func (in *Input) runSize() int {
	h := protocol.HeaderOf(in.buf)
	size := protocol.HeaderSize + int(min(h.RunBytes(), protocol.MaxDataFrame))
	if h.Magic() != protocol.MagicProduce || size <= len(in.buf) {
		return 0
	}
	return size
}

// Needed returns the size of the buffer that Room lacked, after it has returned false.
func (in *Input) Needed() int { return cmp.Or(in.runSize(), Rounded(2*len(in.buf))) }

// growFull enlarges a buffer that one incomplete frame fills, and reports whether there was memory for that. It
// normally grows by one size class, so that memory is committed only as bytes arrive.
func (in *Input) growFull() bool {
	pool := in.pool
	run, next := in.runSize(), in.Larger()
	// The peer has already sent much of a very large run, so take its whole size instead of copying again and again.
	if run > Largest() && len(in.buf) >= wholeRunAfter {
		next = run
	}
	if in.moveTo(pool.Take(next)) {
		return true
	}

	// Memory is short. If all connections kept growing in steps, none might reach the end of its run, so ask for all
	// that this frame needs.
	size := in.Needed()
	// A request is small, and may free memory by settling jobs or deleting a topic.
	request := run == 0 && size <= protocol.MaxControlFrame
	// Requests and prepaid input (see Prepaid) are read even if the process is short of memory.
	exempt := request || in.prepaid
	if !exempt && !pool.exceeding.FitsLarge(int64(size)) {
		return false
	}
	if (exempt || !pool.allowsOversized) && in.moveTo(pool.take(size, unshared{})) {
		return true
	}
	return in.growOversized(size)
}

// growOversized moves to a buffer outside the pool's limit, and reports whether it may.
//
// Under a low memory limit, the default limit is too small for the largest messages that a topic may allow. One
// connection at a time can still read such a message. A limit that was set below the default has no such exception.
func (in *Input) growOversized(size int) bool {
	pool := in.pool
	// pool.oversized is the size of the one such buffer, or 0. The swap succeeds only if there is none or it is this
	// connection's.
	var own int64
	if in.oversized {
		own = int64(len(in.buf))
	}
	if !pool.allowsOversized || !pool.oversized.CompareAndSwap(own, int64(size)) {
		return false
	}
	bigger := memlimit.Allocate(size)
	copy(bigger, in.buf)
	if !in.oversized {
		pool.Give(in.buf)
	}
	in.buf, in.oversized = bigger, true
	return true
}

// moveTo replaces the buffer with buf, which is from the pool, and copies the unprocessed bytes to its front. It
// returns false, and changes nothing, if buf is nil because the pool had no memory.
func (in *Input) moveTo(buf []byte) bool {
	if buf == nil {
		return false
	}
	left := copy(buf, in.Bytes())
	in.release()
	in.buf, in.pos, in.end = buf, 0, left
	return true
}

// AwaitRoom repeats Room whenever the pool is woken. It returns false if over, which is called before each wait, returns
// true or the deadline passes first.
func (in *Input) AwaitRoom(deadline time.Time, over func() bool) bool {
	pool := in.pool
	pool.waiting.Add(1)
	defer pool.waiting.Add(-1)
	for {
		seen := pool.wakes.Load()
		if in.Room() {
			return true
		}
		if over() || time.Now().After(deadline) {
			return false
		}
		pool.wait(func() bool { return pool.wakes.Load() != seen }, func() bool { return false })
	}
}
