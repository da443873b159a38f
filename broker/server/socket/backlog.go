package socket

import (
	"net"
	"sync"
	"sync/atomic"
)

// The backlog of a socket is how many bytes that cannot be sent yet the kernel takes for it.
//
// The kernel's own bound is 4 MiB for each, so that some hundred peers that read nothing use up the memory for all
// connections, and nobody is answered any more. But a small one wakes the sender for every half of it, which is a
// third of what serving a fast reader costs. So a few sockets at a time have a wide one, while they are fast:
//
//	         wideThreshold bytes of files within one look, and a place is free
//	narrow ─────────────────────────────────────────────────────────────▶ wide
//	       ◀─────────────────────────────────────────────────────────────
//	         a look finds less; the place is free when what is unsent fits the narrow one
const (
	narrowBacklog = 256 << 10 // bytes
	wideBacklog   = 4 << 20   // bytes
	wideThreshold = 8 << 20   // bytes
	maxWide       = 32        // sockets of a server: 128 MiB, nearly all of it pages of the page cache
)

// backlog is that of one socket.
type backlog struct {
	slots *atomic.Int64 // immutable: counts those that are taken, by all sockets
	sent  atomic.Int64  // bytes of files since the last look

	// guarded by mu
	mu      sync.Mutex
	wide    bool
	hasSlot bool // it counts among places
	closed  bool
}

// countFileBytes counts n bytes, and widens the backlog when they earn it.
func (s *Socket) countFileBytes(n int64) {
	b := &s.backlog
	if b.sent.Add(n) < wideThreshold {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.wide || b.closed {
		return
	}
	if !b.hasSlot {
		taken := b.slots.Load()
		b.hasSlot = taken < maxWide && b.slots.CompareAndSwap(taken, taken+1)
	}
	b.wide = b.hasSlot && s.setBacklog(wideBacklog) == nil
}

// Look shrinks the backlog of a socket that is no longer fast. Call it a few times a second, from any goroutine.
func (s *Socket) Look() {
	b := &s.backlog
	fast := b.sent.Swap(0) >= wideThreshold
	b.mu.Lock()
	defer b.mu.Unlock()
	if fast || !b.hasSlot {
		return
	}
	b.wide = b.wide && s.setBacklog(narrowBacklog) != nil
	if !b.wide && s.Kernel().Unsent <= narrowBacklog {
		b.hasSlot = false
		b.slots.Add(-1)
	}
}

// drainBacklog waits, as a write would, until what is unsent fits the narrow backlog: then Close loses none of it.
func (s *Socket) drainBacklog() error {
	b := &s.backlog
	b.mu.Lock()
	placed := b.hasSlot
	b.mu.Unlock()
	if !placed {
		return nil
	}
	if err := s.setBacklog(narrowBacklog); err != nil {
		return err
	}
	return s.WhenWritable(writable)
}

// releaseBacklog gives the place up for good. The kernel would keep what is unsent behind Close, where nobody
// counts it, so a connection that has more than a narrow one can have is reset.
func (s *Socket) releaseBacklog() error {
	b := &s.backlog
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	if !b.hasSlot {
		return nil
	}
	b.hasSlot = false
	b.slots.Add(-1)
	if tcp, ok := s.net.(*net.TCPConn); ok && s.Kernel().Unsent > 2*narrowBacklog {
		return tcp.SetLinger(0)
	}
	return nil
}
