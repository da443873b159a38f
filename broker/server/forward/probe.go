package forward

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// A link is a TCP connection of its own, and can stall while the node at its other end answers the failure detector.
// A silent link is therefore pinged. A leader whose reader is busy sends pings in place of the answer.

const (
	// maxStep is the most silence that one review counts after a ping, so that a suspended process does not blame
	// its links.
	maxStep = 300 * time.Millisecond
	// slowLink is the rate, in bytes per second, at which frames ahead of a ping are assumed to reach the leader.
	slowLink = 4 << 20
	// A link that has carried only keep-alives for idleAfter is pinged after idlePing of silence. By default the client's
	// own pings come sooner.
	idleAfter = 5 * time.Second
	idlePing  = 12 * time.Second
)

var errSilent = errors.New("the node did not answer a ping")

// probe tracks the silence of a link.
type probe struct {
	heard      atomic.Bool  // something arrived since the last review
	used       atomic.Bool  // something that is not a keep-alive did
	forwarding atomic.Bool  // the link's reader waits for the client, and reads nothing
	ahead      atomic.Int64 // bytes of the client that were written since something arrived

	// guarded by the session's mu
	reviewed time.Time
	silent   time.Duration // since the last input, or since the ping
	idle     time.Duration // since the link was last used
	pinged   bool
	writing  bool // a ping waits for the link's write side
}

// isKeepAlive reports whether a frame from the leader is a ping, or the answer to a ping or to a group's heartbeat. A link
// that carries heartbeats needs no pings between them, because it is pinged as soon as one goes unanswered.
func isKeepAlive(h *protocol.Header) bool {
	m := h.Magic()
	return m == protocol.MagicPing || m == protocol.MagicPong || m == protocol.MagicResponse && h.Opcode() == protocol.OpGroupHeartbeat
}

// received records that something has arrived from the leader, so the link is alive. It also resets the count of
// written bytes that could delay the answer to a ping.
func (p *probe) received() {
	p.heard.Store(true)
	p.ahead.Store(0)
}

// step is called periodically for a link to a leader, and decides whether to ping it or to give it up. A link that has
// been silent for a while is pinged, and it is dead if the silence goes on. The wait is longer if much data is queued
// ahead of the ping. timeout is the election timeout.
func (p *probe) step(now time.Time, timeout time.Duration) (ping, dead bool) {
	var passed time.Duration
	if !p.reviewed.IsZero() {
		passed = now.Sub(p.reviewed)
	}
	if p.pinged {
		passed = min(passed, maxStep) // a suspended process must not blame its links
	}
	p.reviewed, p.idle = now, p.idle+passed
	if p.used.Swap(false) {
		p.idle = 0
	}
	// While this node waits for the client, it reads nothing from the link, so silence proves nothing.
	if p.heard.Swap(false) || p.forwarding.Load() {
		p.silent, p.pinged = 0, false
		return false, false
	}
	p.silent += passed
	// A ping is unanswered. It gets one and a half timeouts, plus the time that a slow link needs for the queued bytes.
	if p.pinged {
		return false, p.silent >= max(timeout, time.Second)*3/2+time.Duration(p.ahead.Load())*time.Second/slowLink
	}
	interval := timeout * 3 / 2
	if p.idle >= idleAfter {
		interval = max(interval, idlePing)
	}
	// A link is pinged sooner if the client has written to it since anything last arrived.
	if p.silent >= interval || p.ahead.Load() > 0 && p.silent >= timeout/4 {
		p.silent, p.pinged = 0, true
	}
	return p.pinged, false
}

// silent pings the link if that is due, and reports whether a ping has gone unanswered. The session's mu is held.
func (l *leaderLink) silent(now time.Time) bool {
	s := l.session
	ping, dead := l.probe.step(now, s.router.cluster.ElectionTimeout())
	if ping && !l.probe.writing {
		l.probe.writing = true
		s.spawn(l.ping)
	}
	return dead
}

// ping writes a ping to the leader. It runs in its own goroutine, because the write can block.
func (l *leaderLink) ping() {
	l.write.Lock()
	_, err := l.nc.Write(ping[:])
	l.write.Unlock()
	if err != nil {
		l.fail(err)
	}
	l.session.mu.Lock()
	l.probe.writing = false
	l.session.mu.Unlock()
}
