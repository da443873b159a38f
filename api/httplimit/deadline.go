package httplimit

import (
	"net/http"
	"time"
)

// A transfer moves in steps, and each step renews its deadline. A client that makes progress can therefore take any
// time for the whole, unless others need the memory that it holds.
const (
	ioTimeout = 30 * time.Second // for a step
	readStep  = 64 << 10         // bytes of a request body; a step of a response has stallBytes
	minRate   = 64 << 10         // bytes per second at which a body keeps its memory although others lack it
)

// noteShortage records that a request of any listener has lacked memory.
func (s *Budget) noteShortage() { s.shortAt.Store(new(time.Now())) }

// contended reports whether a request has lacked memory lately. Its client may be about to retry.
func (s *Budget) contended() bool {
	at := s.shortAt.Load()
	return at != nil && time.Since(*at) < ioTimeout
}

// pacedReader reads a request's body, and renews the read deadline after each step. The server's ReadTimeout covers
// the first step.
type pacedReader struct {
	x        *Quota
	left     int // bytes of this step
	deadline time.Time
}

// Read renews the deadline before it reads, not after. Past the end of the body, net/http would take an expired
// deadline for a lost client, and cancel the request.
func (r *pacedReader) Read(p []byte) (int, error) {
	if r.left == 0 {
		r.left, r.deadline = readStep, r.nextDeadline()
		if err := http.NewResponseController(r.x.W).SetReadDeadline(r.deadline); err != nil {
			return 0, err
		}
	}
	n, err := r.x.R.Body.Read(p[:min(len(p), r.left)]) // a read of a chunked body may wait until p is full
	r.left -= n
	return n, err
}

// nextDeadline returns the deadline of the next step. While others lack memory, a step earns only the time that it
// needs at minRate, so a slower client runs out of time.
func (r *pacedReader) nextDeadline() time.Time {
	renewed := time.Now().Add(ioTimeout)
	earned := r.deadline.Add(readStep * time.Second / minRate)
	if r.x.contended() && earned.Before(renewed) {
		return earned
	}
	return renewed
}

// AllowWrite gives the client time to take n bytes. The time grows with n, because the socket's buffer can hide the
// progress of many steps.
func (x *Quota) AllowWrite(n int) {
	x.setWriteDeadline(time.Now().Add(ioTimeout + time.Duration(n/minRate)*time.Second))
}

// renewWrite gives the client time for the next step of a response. evictStalled deals with a slow client whose memory
// others need, and the deadline that it sets must stay. So must the short one of a listener that stops.
func (x *Quota) renewWrite() {
	select {
	case <-x.Stop:
		return
	default:
	}
	x.outgoing.mu.Lock()
	defer x.outgoing.mu.Unlock()
	if renewed := time.Now().Add(ioTimeout); renewed.After(x.writeBy) && !x.holding.ended {
		x.setWriteDeadline(renewed)
	}
}

func (x *Quota) setWriteDeadline(at time.Time) {
	x.writeBy = at
	_ = http.NewResponseController(x.W).SetWriteDeadline(at) // fails only on a closed connection, as will the write
}
