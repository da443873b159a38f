package httplimit

import (
	"context"
	"io"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
)

// A Quota is one request's part of the listener's memory budget. Its response holds memory for each message. Prepaid
// bytes are those that were granted to the response in advance, and that no message uses yet.

const (
	smallResponse = 128 << 10 // bytes up to which responses have a part of the budget to themselves
	roomTimeout   = 10 * time.Second

	// A client is stalled if it takes less than stallBytes in stallTime.
	stallBytes = 256 << 10
	stallTime  = time.Second
	stallCheck = stallTime / 8
)

// responseBudget accounts for the messages in responses, which share the budget with request bodies.
//
// The size of a message is known only when it has arrived. A request that finds no room therefore drops the message,
// waits in AwaitRoom while it holds nothing, and reads the message again. Stalled clients are disconnected when
// another request needs their memory.
type responseBudget struct {
	used atomic.Int64 // changed under mu

	mu      sync.Mutex
	small   int64 // of used, what responses up to smallResponse hold
	clients map[Client]int64
	writing map[*Quota]struct{}
	waiting []*Quota  // oldest first
	checked time.Time // for stalled clients
}

// Client tells clients apart, also behind a proxy.
type Client struct {
	User string
	Addr netip.Addr
}

// holding is one response's part of the responseBudget.
type holding struct {
	// guarded by outgoing.mu
	held     int64
	prepaid  int64 // of held, what AwaitRoom granted and no message uses yet
	arriving int64 // of prepaid, what DeliveryReserver has promised to deliveries
	wanted   int64
	granted  chan struct{}
	ended    bool // the request is over, or its client was disconnected

	progress atomic.Int64 // when the write began or the client last completed stallBytes, in ns since 1970

	// owned by the request's goroutine
	active  bool // it may hold something
	written int  // since progress
}

// NoRoom is the error of a request that dropped a message, which needs so many bytes.
type NoRoom int64

// Error describes the condition.
func (NoRoom) Error() string { return "no memory for a message" }

// adjust adds n, which may be negative, to the memory that the response holds. It keeps the totals in step: of all
// responses, of the small ones, and of the response's client. outgoing.mu is held.
func (x *Quota) adjust(n int64) {
	o, h := &x.outgoing, &x.holding
	if h.ended || n == 0 {
		return
	}
	if h.held <= smallResponse {
		o.small -= h.held
	}
	if h.held += n; h.held <= smallResponse {
		o.small += h.held
	}
	o.used.Add(n)
	if o.clients == nil {
		o.clients = map[Client]int64{}
	}
	key := x.Client
	if o.clients[key] += n; o.clients[key] == 0 {
		delete(o.clients, key)
	}
}

// roomForLarge reports whether responses hold less than their part of the budget: what request bodies leave, but at
// least an eighth and at most half. The last message may exceed that, so that a message of any size can be read.
func (s *Budget) roomForLarge() bool {
	budget := s.Limit
	return s.outgoing.used.Load() <= min(max(budget-s.inflight.Load(), budget/8), budget/2)
}

// fits reports whether the response may hold n more bytes. Bytes that AwaitRoom has granted always fit. Small responses
// have an eighth of the budget to themselves, so that large ones cannot block them. Any other needs room for large
// responses, and only its first message may exceed responseLimit. outgoing.mu is held.
func (x *Quota) fits(n int64) bool {
	budget, held := x.Limit, x.holding.held-x.holding.prepaid
	switch {
	case x.holding.ended:
		return false
	case n <= x.holding.prepaid, held+n <= smallResponse && x.outgoing.small <= budget/8:
		return true
	}
	return x.roomForLarge() && (held == 0 || held+n <= x.responseLimit()) && x.responseFits(held, n)
}

// responseLimit is the memory of one response, unless its first message needs more.
func (s *Budget) responseLimit() int64 { return min(s.Limit/8, 2*MaxReplyBytes) }

// tryHold takes n bytes if they fit; outgoing.mu is held.
func (x *Quota) tryHold(n int64) bool {
	if !x.fits(n) {
		return false
	}
	x.spend(n)
	return true
}

// spend takes n bytes, first from those that are prepaid; outgoing.mu is held.
func (x *Quota) spend(n int64) {
	h := &x.holding
	paid := min(n, h.prepaid)
	h.prepaid -= paid
	h.arriving = max(0, h.arriving-n)
	x.adjust(n - paid)
}

// HoldMessage takes the memory for one message of a response. The first message may fail with NoRoom; ReplyFull says
// whether another may follow.
func (x *Quota) HoldMessage(size int) error {
	x.outgoing.mu.Lock()
	defer x.outgoing.mu.Unlock()
	x.holding.active = true
	switch {
	case x.tryHold(int64(size)):
	case x.holding.held > x.holding.prepaid: // a later message may exceed the budget, because ReplyFull has allowed it
		x.spend(int64(size))
	default:
		return NoRoom(size)
	}
	return nil
}

// Holding reports whether the response has asked for memory.
func (x *Quota) Holding() bool { return x.holding.active }

// Outgoing is the memory that responses hold.
func (s *Budget) Outgoing() int64 { return s.outgoing.used.Load() }

// WriteBody writes a complete response body of size bytes, which occupies memory bytes until it is written. That memory
// replaces what the response's messages held in the budget. A small body fits the connection's buffer at once, so it is
// not counted.
func (x *Quota) WriteBody(size, memory int, write func(io.Writer) error) error {
	if size <= 4<<10 || x.Conn == nil { // as much as net/http buffers for any connection
		return write(x.W)
	}
	x.outgoing.mu.Lock()
	x.adjust(int64(memory) - x.holding.held) // the body replaces the messages that it was made from
	x.holding.active, x.holding.prepaid = true, 0
	x.outgoing.mu.Unlock()
	return x.Transmit(write)
}

// endHolding returns all memory that the response holds at the end of the request, and grants it to waiting requests.
func (x *Quota) endHolding() {
	if !x.holding.active {
		return
	}
	x.outgoing.mu.Lock()
	defer x.outgoing.mu.Unlock()
	x.adjust(-x.holding.held)
	x.holding.ended = true
	x.grant()
}

// Hold adds n bytes that the response has already allocated to its count, or returns memory if n is negative. It cannot
// refuse, and reports instead whether the budget has room for more, so that the caller knows when to end the response.
func (x *Quota) Hold(n int) (more bool) {
	x.outgoing.mu.Lock()
	defer x.outgoing.mu.Unlock()
	x.holding.active = true
	x.adjust(int64(n))
	if n < 0 {
		x.grant()
	}
	return x.fits(1)
}

// Refund returns the memory that AwaitRoom granted and no message has used, for example because another worker took the
// message meanwhile. Other waiting requests can then have it.
func (x *Quota) Refund() {
	x.outgoing.mu.Lock()
	defer x.outgoing.mu.Unlock()
	x.adjust(-x.holding.prepaid)
	x.holding.prepaid, x.holding.arriving, x.holding.wanted = 0, 0, 0
	x.grant()
}

// grant gives room to waiting requests; outgoing.mu is held. The client that holds least comes first. Among equals
// the newest request does, because it would otherwise wait for each stalled one before it to be found out.
func (s *Budget) grant() {
	o := &s.outgoing
	for len(o.waiting) > 0 {
		next, least := -1, int64(0)
		large := s.roomForLarge()
		for i, x := range o.waiting {
			if !large && x.holding.wanted > smallResponse || !x.fits(x.holding.wanted) {
				continue
			}
			if held := o.clients[x.Client]; next < 0 || held <= least {
				next, least = i, held
			}
		}
		if next < 0 {
			return
		}
		x := o.waiting[next]
		o.waiting = slices.Delete(o.waiting, next, next+1)
		x.adjust(x.holding.wanted)
		x.holding.prepaid = x.holding.wanted
		close(x.holding.granted)
	}
}

// AwaitRoom waits until the budget has granted the request the bytes that it lacked. The request must have dropped its
// messages, because two requests could otherwise wait for each other's memory. While it waits, it disconnects stalled
// clients to free theirs. It fails after roomTimeout.
func (x *Quota) AwaitRoom(ctx context.Context, need NoRoom) (err error) {
	o, h := &x.outgoing, &x.holding
	o.mu.Lock()
	// Return the memory of the dropped messages. wanted never shrinks, so that each attempt gets at least as much as
	// the last.
	x.adjust(-h.held)
	h.active, h.prepaid, h.wanted, h.granted = true, 0, max(h.wanted, int64(need)), make(chan struct{})
	h.arriving = 0
	o.waiting = append(o.waiting, x)
	x.grant()
	o.mu.Unlock()
	check, timeout := time.NewTicker(stallCheck), time.NewTimer(roomTimeout)
	defer check.Stop()
	defer timeout.Stop()
	for err == nil {
		select {
		case <-h.granted:
			return nil
		case <-check.C:
			x.noteShortage()
			x.evictStalled()
			// The whole process is short of memory, so ask its other users to free some.
			if !x.responses.FitsDelivery(int64(need)) {
				x.responses.Reclaim()
			}
		case <-timeout.C:
			err = x.roomRefusal(need)
		case <-x.Stop:
			err = &protocol.Error{Code: protocol.ShuttingDown, Detail: "the broker is stopping"}
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.waiting = slices.DeleteFunc(o.waiting, func(other *Quota) bool { return other == x })
	return err
}

// evictStalled frees the memory of responses whose clients have stopped reading. It fails their writes, which
// disconnects them, and grants the memory to waiting requests. It looks at most once in stallCheck.
func (s *Budget) evictStalled() {
	o, now := &s.outgoing, time.Now()
	o.mu.Lock()
	defer o.mu.Unlock()
	if now.Sub(o.checked) < stallCheck {
		return
	}
	o.checked = now
	for x := range o.writing {
		if now.Sub(time.Unix(0, x.holding.progress.Load())) >= stallTime {
			_ = x.Conn.SetWriteDeadline(now) // fails only on a closed connection, and then so does the write
			x.adjust(-x.holding.held)
			x.holding.ended = true
			delete(o.writing, x)
		}
	}
	s.grant()
}

// roomForBodies reports whether request bodies of that many bytes fit beside the responses, if necessary after
// disconnecting stalled clients. Half of the budget always belongs to bodies.
func (s *Budget) roomForBodies(n int64) bool {
	budget := s.Limit
	fit := func() bool { return n+min(s.outgoing.used.Load(), budget/2) <= budget }
	if n <= budget && !fit() {
		s.evictStalled()
	}
	return fit()
}

// Transmit calls write for a part of the response, and flushes it; call AllowWrite first. While it runs, a response
// that holds memory is listed for evictStalled, which disconnects the client if it stops reading and others need that
// memory.
func (x *Quota) Transmit(write func(io.Writer) error) error {
	o, h := &x.outgoing, &x.holding
	h.written = 0
	h.progress.Store(time.Now().UnixNano())
	o.mu.Lock()
	if o.writing == nil {
		o.writing = map[*Quota]struct{}{}
	}
	if h.held > 0 {
		o.writing[x] = struct{}{}
	}
	o.mu.Unlock()
	err := x.writeAndFlush(write)
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.writing, x)
	// evictStalled has disconnected the client meanwhile.
	if h.ended {
		return os.ErrDeadlineExceeded
	}
	return err
}

// writeAndFlush calls write and flushes the response. With TLS, the encrypted records are collected and sent together,
// which saves system calls. If that last send fails, it closes the connection itself.
func (x *Quota) writeAndFlush(write func(io.Writer) error) (err error) {
	x.batch = tlsio.Begin(x.Conn)
	defer func() { // net/http survives a panic, so that must not keep the buffer
		if unsent := x.batch.End(); unsent != nil {
			_ = tlsio.HangUp(x.Conn) // net/http has not seen the error, and would wait for the next request
			err = unsent
		}
	}()
	if err := write(pacedWriter{x}); err != nil {
		return err
	}
	return http.NewResponseController(x.W).Flush()
}

// pacedWriter writes to the client, and records its progress, which renews the write deadline.
type pacedWriter struct{ x *Quota }

// Write writes p in pieces, and records the time whenever the client has taken another stallBytes. evictStalled uses
// that time to tell a slow client from one that has stopped reading.
func (w pacedWriter) Write(p []byte) (total int, err error) {
	h := &w.x.holding
	for total < len(p) && err == nil {
		var n int
		n, err = w.x.batch.Write(w.x.W, p[total:min(len(p), total+stallBytes-h.written)])
		if total, h.written = total+n, h.written+n; h.written == stallBytes && err == nil {
			err = w.x.batch.Flush() // gathered bytes are not progress
			h.written = 0
			h.progress.Store(time.Now().UnixNano())
			w.x.renewWrite()
		}
	}
	return total, err
}

// Intake is an inbox whose deliveries count against the memory for responses. Once a delivery does not fit, that one
// and all later ones are replaced by a NoRoom error, so that the request sees no gap in its messages.
type Intake struct {
	*native.Inbox
	x *Quota

	// guarded by outgoing.mu
	held   int64
	closed bool
}

// NewIntake returns an empty inbox. The caller closes it.
func (x *Quota) NewIntake() *Intake {
	in := &Intake{Inbox: native.NewInbox(), x: x}
	in.Admit, x.holding.active = in.admit, true
	in.Reuses, in.Reserve = true, in.reserve
	return in
}

// deliveryCost returns the memory that a delivery needs while its messages are copied to a response: its frames, and
// the largest of them once decompressed, since they are decompressed one at a time.
func deliveryCost(d *native.Delivery) int64 {
	largest := 0
	for rest := d.Frames; len(rest) >= protocol.HeaderSize; {
		f := protocol.Frame(rest[:min(len(rest), int(protocol.HeaderOf(rest).FrameSize()))])
		if uint64(len(f)) > protocol.HeaderSize+uint64(f.Header().KeySize())+1 && f.Compressed() { // it is not verified yet
			largest = max(largest, f.DecompressedSize())
		}
		rest = rest[len(f):]
	}
	return int64(len(d.Frames) + largest)
}

// reserve takes the memory of a large delivery before that is allocated.
func (in *Intake) reserve(size int) error {
	in.x.outgoing.mu.Lock()
	defer in.x.outgoing.mu.Unlock()
	if !in.hold(int64(size)) {
		return NoRoom(size)
	}
	return nil
}

// hold takes n bytes of the memory for responses, and reports whether they fit. After the first failure the intake
// stays closed, because accepting a later delivery would leave a gap in the messages. outgoing.mu is held.
func (in *Intake) hold(n int64) bool {
	in.closed = in.closed || n > 0 && !in.x.tryHold(n)
	if !in.closed {
		in.held += n
	}
	return !in.closed
}

// admit is called for each arriving delivery, and counts its memory, less what reserve has already taken. If there is
// no room, the frames are replaced with a NoRoom error, and the request reads them again later.
func (in *Intake) admit(d *native.Delivery) {
	cost := deliveryCost(d)
	in.x.outgoing.mu.Lock()
	defer in.x.outgoing.mu.Unlock()
	if !in.hold(cost-int64(d.Reserved)) && d.Err == nil {
		d.Frames, d.Err = nil, NoRoom(cost)
	}
}

// Release returns the memory of a delivery that has been taken. Its frames and their records are invalid afterwards.
func (in *Intake) Release(d *native.Delivery) {
	cost := deliveryCost(d)
	d.Free()
	in.x.outgoing.mu.Lock()
	defer in.x.outgoing.mu.Unlock()
	in.x.adjust(-cost)
	in.held -= cost
	in.x.grant()
}

// Close drops the remaining deliveries, and those that are still to come.
func (in *Intake) Close() {
	in.x.outgoing.mu.Lock()
	in.closed = true
	if in.held > 0 {
		in.x.adjust(-in.held)
		in.held = 0
		in.x.grant()
	}
	in.x.outgoing.mu.Unlock()
	in.Take()
}
