package diskwatch

import (
	"math/rand/v2"
	"sync"
	"time"
)

// Op is a kind of call, as logs and health name it.
type Op string

// The kinds that other packages refer to.
const (
	Read     Op = "read"
	Sendfile Op = "sendfile"
	Flush    Op = "flush"
)

const (
	open      Op = "open"
	create    Op = "create"
	write     Op = "write"
	rename    Op = "rename"
	remove    Op = "remove"
	stat      Op = "stat"
	list      Op = "list"
	closeFile Op = "close"
	hint      Op = "hint" // its failure has no effect
)

// reads reports whether such a call is part of reading, so that a consumer may be waiting for it.
func (o Op) reads() bool { return o == open || o == Read || o == Sendfile }

// call is a running call.
type call struct {
	op        Op // empty = the slot is free
	name      string
	pos, size int64 // of a read
	began     time.Duration
	unlinked  bool // name may now be that of another file
}

// callTable holds the calls that are running, so that a call which never returns can still be seen. It is sharded so
// that calls on different cores rarely share a lock.
//
// Bounds: one slot for each goroutine that is in a call.
type callTable [16]callShard

type callShard struct {
	mu    sync.Mutex
	slots []call
}

// Timer is the entry of a running call. The zero value records nothing.
type Timer struct {
	disk  *Disk
	shard *callShard
	slot  int
}

// begin records that a call has started, in a free slot of a random shard. The caller ends it with Timer.End.
func (d *Disk) begin(c call) Timer {
	c.began = d.now()
	s := &d.running[rand.N(len(d.running))]
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.slots {
		if s.slots[i].op == "" {
			s.slots[i] = c
			return Timer{d, s, i}
		}
	}
	s.slots = append(s.slots, c)
	return Timer{d, s, len(s.slots) - 1}
}

// restart sets the call's start to now, because it has made progress. A long call that works in steps, such as removing
// a large directory, then does not count as blocked.
func (t Timer) restart() {
	t.shard.mu.Lock()
	defer t.shard.mu.Unlock()
	t.shard.slots[t.slot].began = t.disk.now()
}

// End records the result of the call. It returns err, as a *ReadError if a segment could not be read.
func (t Timer) End(err error) error {
	if t.disk == nil {
		return err
	}
	t.shard.mu.Lock()
	c := t.shard.slots[t.slot]
	t.shard.slots[t.slot].op = ""
	t.shard.mu.Unlock()
	if err == nil {
		return nil
	}
	return t.disk.failed(&c, err)
}

// Running describes a call that has not returned.
type Running struct {
	Op   Op
	Name string
	Age  time.Duration
}

// oldest returns the oldest running call that match accepts.
func (d *Disk) oldest(match func(*call) bool) (r Running) {
	now := d.now()
	d.running.each(func(c *call) {
		if now-c.began > r.Age && match(c) {
			r = Running{c.op, c.name, now - c.began}
		}
	})
	return r
}

// each calls f for every running call, under the lock of its shard.
func (t *callTable) each(f func(*call)) {
	for i := range t {
		s := &t[i]
		s.mu.Lock()
		for j := range s.slots {
			if c := &s.slots[j]; c.op != "" {
				f(c)
			}
		}
		s.mu.Unlock()
	}
}
