package auth

import (
	"container/list"
	"net/netip"
	"time"

	"github.com/millrace-mq/millrace/internal/netutil"
)

// The failed attempts allowed per address: a burst, and one more per interval.
const (
	FailuresAtOnce  = 10
	FailureInterval = 6 * time.Second
	maxAddresses    = 10_000
)

// Throttle slows down password guessing. It counts failed attempts by address, and for IPv6 by the first 64 bits,
// which usually belong to one host.
//
// Bounds: 10,000 addresses; beyond that, the one idle longest is forgotten. The zero value is ready to use.
// Ownership: the caller holds a lock.
type Throttle struct {
	by    map[netip.Addr]*list.Element
	order list.List // of *failures, the one that failed last in front
}

// failures is the penalty that one address has built up.
type failures struct {
	addr netip.Addr
	owed time.Duration // FailureInterval for each failure, less the time since
	last int64         // ns
}

// Wait is how long an address has to wait before its next attempt; 0 = now.
func (t *Throttle) Wait(addr netip.Addr, now int64) time.Duration {
	e := t.by[netutil.HostOf(addr)]
	if e == nil {
		return 0
	}
	f := e.Value.(*failures)
	f.pay(now)
	return max(0, f.owed-(FailuresAtOnce-1)*FailureInterval)
}

// Failed notes an attempt that failed. Each failure adds FailureInterval to the time that the address owes, which pay
// reduces as time passes.
func (t *Throttle) Failed(addr netip.Addr, now int64) {
	addr = netutil.HostOf(addr)
	e := t.by[addr]
	if e == nil {
		if t.by == nil {
			t.by = make(map[netip.Addr]*list.Element)
		}
		// To bound the memory, forget the address whose last failure is the oldest.
		if len(t.by) >= maxAddresses {
			delete(t.by, t.order.Remove(t.order.Back()).(*failures).addr)
		}
		e = t.order.PushFront(&failures{addr: addr, last: now})
		t.by[addr] = e
	}
	f := e.Value.(*failures)
	f.pay(now)
	f.owed += FailureInterval
	t.order.MoveToFront(e)
}

// pay reduces the penalty by the time that has passed.
func (f *failures) pay(now int64) {
	if d := now - f.last; d > 0 {
		f.owed = max(0, f.owed-time.Duration(d))
		f.last = now
	}
}
