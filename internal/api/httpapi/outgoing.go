package httpapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/api/recordjson"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	smallResponse = 128 << 10 // bytes up to which responses have a part of the budget to themselves
	roomTimeout   = 10 * time.Second

	// A client is stalled if it takes less than stallBytes in stallTime.
	stallBytes = 256 << 10
	stallTime  = time.Second
	stallCheck = stallTime / 8
)

// responseBudget accounts for the messages in responses, which share limits.inflight_bytes with request bodies.
//
// The size of a message is known only when it has arrived. A request that finds no room therefore drops the message,
// waits in awaitRoom while it holds nothing, and reads the message again. Stalled clients are disconnected when
// another request needs their memory.
type responseBudget struct {
	used atomic.Int64 // changed under mu

	mu      sync.Mutex
	small   int64 // of used, what responses up to smallResponse hold
	clients map[clientKey]int64
	writing map[*exchange]struct{}
	waiting []*exchange // oldest first
	checked time.Time   // for stalled clients
}

// clientKey tells clients apart, also behind a proxy.
type clientKey struct {
	user string
	addr netip.Addr
}

// holding is one response's part of the responseBudget.
type holding struct {
	// guarded by outgoing.mu
	held    int64
	prepaid int64 // of held, what awaitRoom granted and no message uses yet
	wanted  int64
	granted chan struct{}
	ended   bool // the request is over, or its client was disconnected

	progress atomic.Int64 // when the write began or the client last completed stallBytes, in ns since 1970

	// owned by the request's goroutine
	active  bool // it may hold something
	written int  // since progress
}

// noRoom is the error of a request that dropped a message, which needs so many bytes.
type noRoom int64

// Error describes the condition.
func (noRoom) Error() string { return "no memory for a message" }

func (x *exchange) clientKey() clientKey {
	key := clientKey{addr: x.peer.addr.Addr()}
	if x.credential != nil {
		key.user = x.credential.identity.User
	}
	return key
}

// adjust changes what the response holds; outgoing.mu is held.
func (x *exchange) adjust(n int64) {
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
		o.clients = map[clientKey]int64{}
	}
	key := x.clientKey()
	if o.clients[key] += n; o.clients[key] == 0 {
		delete(o.clients, key)
	}
}

// roomForLarge reports whether responses hold less than their part of the budget: what request bodies leave, but at
// least an eighth and at most half. The last message may exceed that, so that a message of any size can be read.
func (s *Server) roomForLarge() bool {
	budget := s.options.InflightBytes
	return s.outgoing.used.Load() <= min(max(budget-s.inflight.Load(), budget/8), budget/2)
}

// fits reports whether the response may hold n more bytes; outgoing.mu is held.
func (x *exchange) fits(n int64) bool {
	budget, held := x.options.InflightBytes, x.holding.held-x.holding.prepaid
	switch {
	case x.holding.ended:
		return false
	case n <= x.holding.prepaid, held+n <= smallResponse && x.outgoing.small <= budget/8:
		return true
	}
	return x.roomForLarge() && (held == 0 || held+n <= min(budget/8, 2*maxReplyBytes))
}

// tryHold takes n bytes if they fit; outgoing.mu is held.
func (x *exchange) tryHold(n int64) bool {
	if !x.fits(n) {
		return false
	}
	paid := min(n, x.holding.prepaid)
	x.holding.prepaid -= paid
	x.adjust(n - paid)
	return true
}

// holdContent encodes key, value and headers of a message for a JSON response. The first message of the response may
// fail with noRoom; replyFull says whether another may follow.
func (x *exchange) holdContent(record *protocol.Record) (content messageLines, err error) {
	text, deferred := len(record.Key)+len(record.Headers), 0
	if isLarge(record.Value) {
		deferred = len(record.Value)
	} else {
		text += len(record.Value)
		for _, c := range record.Value {
			if c < ' ' {
				text += len(`u0000`)
			}
		}
	}
	size := int64(text + deferred)
	x.outgoing.mu.Lock()
	x.holding.active = true
	fits := x.tryHold(size)
	if !fits && x.holding.held > x.holding.prepaid {
		fits = true
		x.adjust(size)
	}
	x.outgoing.mu.Unlock()
	if !fits {
		return content, noRoom(size)
	}
	content.text = make([]byte, 0, text+64)
	content.appendRecord(record, func(dst []byte, r protocol.Record) []byte { return recordjson.AppendContent(dst, &r) })
	return content, nil
}

// hold takes n bytes that are in memory already, or returns them if n is negative. It reports whether more would fit.
func (x *exchange) hold(n int) (more bool) {
	x.outgoing.mu.Lock()
	defer x.outgoing.mu.Unlock()
	x.holding.active = true
	if x.adjust(int64(n)); n < 0 {
		x.grant()
	}
	return x.fits(1)
}

// refund returns what awaitRoom granted and no message has used.
func (x *exchange) refund() {
	x.outgoing.mu.Lock()
	defer x.outgoing.mu.Unlock()
	x.adjust(-x.holding.prepaid)
	x.holding.prepaid, x.holding.wanted = 0, 0
	x.grant()
}

// endHolding returns everything, at the end of the request.
func (x *exchange) endHolding() {
	if !x.holding.active {
		return
	}
	x.outgoing.mu.Lock()
	defer x.outgoing.mu.Unlock()
	x.adjust(-x.holding.held)
	x.holding.ended = true
	x.grant()
}

// grant gives room to waiting requests; outgoing.mu is held. The client that holds least comes first. Among equals
// the newest request does, because it would otherwise wait for each stalled one before it to be found out.
func (s *Server) grant() {
	o := &s.outgoing
	for len(o.waiting) > 0 {
		next, least := -1, int64(0)
		large := s.roomForLarge()
		for i, x := range o.waiting {
			if !large && x.holding.wanted > smallResponse || !x.fits(x.holding.wanted) {
				continue
			}
			if held := o.clients[x.clientKey()]; next < 0 || held <= least {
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

// awaitRoom waits until the request, which must hold no message, has been granted what it lacked.
func (x *exchange) awaitRoom(ctx context.Context, need noRoom) (err error) {
	o, h := &x.outgoing, &x.holding
	o.mu.Lock()
	x.adjust(-h.held)
	h.active, h.prepaid, h.wanted, h.granted = true, 0, max(h.wanted, int64(need)), make(chan struct{})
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
			x.evictStalled()
		case <-timeout.C:
			err = &protocol.Error{Code: protocol.Throttled, Detail: "bytes of HTTP bodies and responses in memory",
				Actual: uint64(x.inflight.Load() + o.used.Load() + int64(need)), Limit: uint64(x.options.InflightBytes), Setting: "limits.inflight_bytes"}
		case <-x.stopping.Done():
			err = &protocol.Error{Code: protocol.ShuttingDown, Detail: "the broker is stopping"}
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.waiting = slices.DeleteFunc(o.waiting, func(other *exchange) bool { return other == x })
	return err
}

// awaitListRoom precedes a list of messages, whose client reads ahead of what holdContent sees.
func (x *exchange) awaitListRoom() error {
	if x.holding.active { // withRoom has waited
		return nil
	}
	return x.awaitRoom(x.r.Context(), noRoom(min(x.options.InflightBytes/8, 2*protocol.MaxDeliver)))
}

// withRoom adapts a handler that has no effect when it fails with noRoom: it runs again when there is room.
func withRoom[In, Out any](serve func(*exchange, *In) (Out, error)) func(*exchange, *In) (Out, error) {
	return func(x *exchange, in *In) (Out, error) {
		for {
			out, err := serve(x, in)
			need, dropped := errors.AsType[noRoom](err)
			if !dropped {
				return out, err
			}
			var none Out
			if err := x.awaitRoom(x.r.Context(), need); err != nil {
				return none, err
			}
		}
	}
}

// evictStalled disconnects the stalled clients and passes their memory on.
func (s *Server) evictStalled() {
	o, now := &s.outgoing, time.Now()
	o.mu.Lock()
	defer o.mu.Unlock()
	if now.Sub(o.checked) < stallCheck {
		return
	}
	o.checked = now
	for x := range o.writing {
		if now.Sub(time.Unix(0, x.holding.progress.Load())) >= stallTime {
			_ = x.peer.conn.SetWriteDeadline(now) // fails only on a closed connection, and then so does the write
			x.adjust(-x.holding.held)
			x.holding.ended = true
			delete(o.writing, x)
		}
	}
	s.grant()
}

// roomForBodies reports whether request bodies of that many bytes fit beside the responses, if necessary after
// disconnecting stalled clients. Half of the budget always belongs to bodies.
func (s *Server) roomForBodies(n int64) bool {
	budget := s.options.InflightBytes
	fit := func() bool { return n+min(s.outgoing.used.Load(), budget/2) <= budget }
	if n <= budget && !fit() {
		s.evictStalled()
	}
	return fit()
}

// transmit writes size bytes of a response and flushes them. Meanwhile a stalled client can be disconnected.
func (x *exchange) transmit(size int, write func(io.Writer) error) error {
	o, h := &x.outgoing, &x.holding
	if x.allowWrite(size); x.stopping.Err() != nil && x.wantsEvents() {
		x.hurry()
	}
	h.written = 0
	h.progress.Store(time.Now().UnixNano())
	o.mu.Lock()
	if o.writing == nil {
		o.writing = map[*exchange]struct{}{}
	}
	if h.held > 0 {
		o.writing[x] = struct{}{}
	}
	o.mu.Unlock()
	err := write(pacedWriter{x})
	if err == nil {
		err = http.NewResponseController(x.w).Flush()
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if delete(o.writing, x); h.ended {
		return os.ErrDeadlineExceeded
	}
	return err
}

// writeBody writes the body of a response that is complete in memory.
func (x *exchange) writeBody(body *messageLines) error {
	if body.size() <= 4<<10 || x.peer == nil { // as much as net/http buffers for any connection
		return body.writeTo(x.w)
	}
	x.outgoing.mu.Lock()
	x.adjust(int64(body.memory()) - x.holding.held) // the body replaces the messages that it was made from
	x.holding.active, x.holding.prepaid = true, 0
	x.outgoing.mu.Unlock()
	return x.transmit(body.size(), body.writeTo)
}

// pacedWriter writes to the client and records its progress.
type pacedWriter struct{ x *exchange }

// Write writes p in pieces.
func (w pacedWriter) Write(p []byte) (total int, err error) {
	h := &w.x.holding
	for total < len(p) && err == nil {
		var n int
		n, err = w.x.w.Write(p[total:min(len(p), total+stallBytes-h.written)])
		if total, h.written = total+n, h.written+n; h.written == stallBytes {
			h.written = 0
			h.progress.Store(time.Now().UnixNano())
		}
	}
	return total, err
}

// intake is an inbox whose deliveries count as outgoing. From the first one that does not fit, it replaces each with
// a noRoom error.
type intake struct {
	*native.Inbox
	x *exchange

	// guarded by outgoing.mu
	held   int64
	closed bool
}

func (x *exchange) newIntake() *intake {
	in := &intake{Inbox: native.NewInbox(), x: x}
	in.Admit, x.holding.active = in.admit, true
	return in
}

// deliveryCost is the memory that a delivery needs while its messages are taken.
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

func (in *intake) admit(d *native.Delivery) {
	cost := deliveryCost(d)
	in.x.outgoing.mu.Lock()
	defer in.x.outgoing.mu.Unlock()
	if in.closed = in.closed || cost > 0 && !in.x.tryHold(cost); !in.closed {
		in.held += cost
	} else if d.Err == nil {
		d.Frames, d.Err = nil, noRoom(cost)
	}
}

// release returns the memory of a delivery that has been taken.
func (in *intake) release(d *native.Delivery) {
	cost := deliveryCost(d)
	in.x.outgoing.mu.Lock()
	defer in.x.outgoing.mu.Unlock()
	in.x.adjust(-cost)
	in.held, d.Frames = in.held-cost, nil
	in.x.grant()
}

// close drops the remaining deliveries, and those that are still to come.
func (in *intake) close() {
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
