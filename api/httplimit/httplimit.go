// Package httplimit has the guards that every HTTP listener shares: timeouts, the limit on connections, the checks of
// Host and Origin, and the memory budget of request and response bodies.
package httplimit

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	headerTimeout  = 10 * time.Second // to send the request line and headers
	idleTimeout    = 2 * time.Minute  // of a keep-alive connection
	maxHeaderBytes = 64 << 10

	usualHeaderBytes = 2 << 10 // in memory; the size of a connection includes them
	headerOverhead   = 64      // bytes that a parsed header takes besides its text

	// MaxReplyBytes is the size beyond which a response takes no further message.
	MaxReplyBytes = 8 << 20
)

// A client whose bodies fill the budget must not stop the others. Each credential therefore has a small allowance that
// it may use although the budget is exhausted.
const (
	allowanceBytes = 256 << 10
	allowanceTotal = 16 << 20 // by which all allowances together may exceed the budget
)

// NewServer returns a server with timeouts. It speaks only HTTP/1, so a connection has one request at a time.
func NewServer(h http.Handler, all *Connections, log *slog.Logger) *http.Server {
	s := &http.Server{Handler: h, ReadHeaderTimeout: headerTimeout, ReadTimeout: ioTimeout, IdleTimeout: idleTimeout,
		MaxHeaderBytes: maxHeaderBytes, Protocols: new(http.Protocols), ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnState: func(c net.Conn, state http.ConnState) { all.track(c, state, log) }}
	s.Protocols.SetHTTP1(true)
	return s
}

// NewTLSListener is tlsio.NewListener whose handshakes wait until the process has time for them. At most strangers wait.
func NewTLSListener(l net.Listener, config *tls.Config, strangers int, buffers tlsio.Budget) net.Listener {
	queue := &netutil.HandshakeQueue{Limit: strangers}
	return tlsio.NewListener(l, queue.HTTPS(config, headerTimeout), buffers)
}

// Refusal is an error whose HTTP status does not follow from its code.
type Refusal struct {
	Status int
	Cause  protocol.Error
}

// Error describes the cause.
func (r *Refusal) Error() string { return r.Cause.Error() }

// Unwrap returns the cause.
func (r *Refusal) Unwrap() error { return &r.Cause }

func refuse(status int, code protocol.Code, format string, args ...any) *Refusal {
	return &Refusal{status, protocol.Error{Code: code, Detail: fmt.Sprintf(format, args...)}}
}

func tooLarge(actual, limit int64, setting string) error {
	return &protocol.Error{Code: protocol.TooLarge, Detail: "request body", Actual: uint64(actual), Limit: uint64(limit), Setting: setting}
}

// Budget is the memory for the bodies of all requests and responses of a listener.
type Budget struct {
	Limit   int64             // bytes
	Setting string            // the name of Limit in errors
	Stop    <-chan struct{}   // ends waits for memory when it is closed
	Clients *clientmem.Budget // counts large headers, and the bodies of requests that wait

	inflight    atomic.Int64 // bytes of request bodies
	allSettling atomic.Int64 // of those, the settlements
	outgoing    responseBudget
	shortAt     atomic.Pointer[time.Time] // when a request last lacked memory

	bodies, responses *clientmem.Account // see Open
	meters            meters
}

// Quota is one request's part of a Budget: the memory of its body and of its response. The request returns all of it
// with End.
type Quota struct {
	*Budget
	W         http.ResponseWriter
	R         *http.Request
	Conn      net.Conn      // nil if the response is not accounted for
	Client    Client        // does not change once the response holds memory
	Allowance *atomic.Int64 // the bytes that the request's credential has reserved; nil = it has no allowance
	Settles   bool          // the request ends jobs, so it may use a reserve

	AdmitBody func(n int) error // may refuse n more bytes of memory for ReadBody; nil = only the budget does
	Presized  bool              // ReadBody takes the memory for all of Content-Length before it reads

	reserved int64 // of inflight
	allowed  int64 // of Allowance
	settling int64 // of allSettling
	kept     int64 // of Clients
	holding  holding
	writeBy  time.Time   // the write deadline
	batch    tlsio.Batch // valid during Transmit
}

// End returns everything that the request holds.
func (x *Quota) End() {
	x.ReleaseBody()
	x.endHolding()
	if x.kept > 0 {
		x.Clients.Add(-x.kept)
		x.kept = 0
	}
}

// ReleaseBody returns what Reserve and ReadBody have taken.
func (x *Quota) ReleaseBody() {
	if x.allowed != 0 {
		x.Allowance.Add(-x.allowed)
	}
	if x.settling != 0 {
		x.allSettling.Add(-x.settling)
	}
	x.inflight.Add(-x.reserved)
	x.allowed, x.settling, x.reserved = 0, 0, 0
}

// BeginWait moves the memory of a small body to the budget for clients. Otherwise waiting
// receives could fill the budget, and keep out the settlements and publishes that they wait for.
func (x *Quota) BeginWait() {
	// A larger body stays in the budget for bodies.
	if x.reserved <= maxHeaderBytes {
		x.keep(x.reserved)
		x.ReleaseBody()
	}
}

// CountLargeStack counts the goroutine stack of a request that may wait for a long time, such as a stream, against the
// memory for clients until the request ends. Thousands of such requests would otherwise use memory that no limit sees.
func (x *Quota) CountLargeStack() { x.keep(clientmem.LargeStack) }

// AdmitHeaders counts unusually large headers against the memory for clients until the request ends, and fails if that
// is full. Headers of the usual size are part of what each connection already counts.
func (x *Quota) AdmitHeaders() error {
	bytes := int64(len(x.R.RequestURI))
	for name, values := range x.R.Header {
		for _, value := range values {
			bytes += int64(headerOverhead + len(name) + len(value))
		}
	}
	if bytes <= usualHeaderBytes {
		return nil
	}
	x.keep(bytes - usualHeaderBytes)
	return x.Clients.Admit(clientmem.Connected)
}

// keep counts bytes against the budget for clients until the request ends.
func (x *Quota) keep(bytes int64) {
	x.kept += bytes
	x.Clients.Add(bytes)
}

// withinAllowance counts n more bytes of a body for the request's user or token, and reports whether they are within
// the small allowance that each may use although the budget is exhausted. All allowances together are bounded too,
// except for tiny bodies.
func (x *Quota) withinAllowance(n int) bool {
	if x.Allowance == nil {
		return false
	}
	x.allowed += int64(n)
	return x.Allowance.Add(int64(n)) <= allowanceBytes && (x.reserved <= tinyBody || x.inflight.Load() <= x.Limit+allowanceTotal)
}

// charge takes n bytes of the in-flight budget until the request ends.
func (x *Quota) charge(n int) {
	x.reserved += int64(n)
	x.inflight.Add(int64(n))
}

// overBudget reports whether request bodies take more memory than the budget has. A request that is the only one with a
// body may exceed it, so that a body of any allowed size can be served.
func (x *Quota) overBudget() bool {
	used := x.inflight.Load()
	return used > x.reserved && !x.roomForBodies(used)
}

// ReplyFull reports whether a response that already has size bytes of messages should end: it has reached
// MaxReplyBytes, or the memory for responses is exhausted. An empty response always takes one message, so that the
// client makes progress.
func (x *Quota) ReplyFull(size int) bool {
	return size >= MaxReplyBytes || size > 0 && !x.Hold(0)
}

// Reserve takes n bytes of the budget for the request's body, or for data decoded from it, until the request ends. If
// the budget is exhausted, it refuses the request, with two exceptions: settlements have a reserve, because they end
// jobs and so reduce load, and each credential has a small allowance. The bytes stay counted after a refusal.
func (x *Quota) Reserve(n int) error {
	x.charge(n)
	if x.withinSettling(n) {
		return nil
	}
	if !x.withinAllowance(n) && x.overBudget() {
		x.noteShortage()
		return &protocol.Error{Code: protocol.Throttled, Detail: "bytes of HTTP bodies in memory", Actual: uint64(x.inflight.Load()),
			Limit: uint64(x.Limit), Setting: x.Setting}
	}
	// The HTTP budget has room, but the memory of the whole process may not. Ask for some to be freed, for the retry.
	if !x.bodyFits(n) {
		x.bodies.Reclaim()
		return x.bodies.Refuse()
	}
	memlimit.Prepare(n)
	return nil
}

// ReadBody reads at most limit bytes. Unless Presized is set, memory grows with what arrives, not with what
// Content-Length announces.
func (x *Quota) ReadBody(limit int64, setting string) ([]byte, error) {
	size := x.R.ContentLength
	if size == 0 {
		return []byte{}, nil
	}
	if encoding := x.R.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" {
		return nil, refuse(http.StatusUnsupportedMediaType, protocol.Unsupported, "Content-Encoding %.40q: send the body uncompressed", encoding)
	}
	if size > limit {
		return nil, tooLarge(size, limit, setting)
	}
	// The length is unknown, as with a chunked body.
	if size < 0 {
		size = limit
	}
	first := int64(32 << 10)
	if x.Presized {
		first = max(first, x.R.ContentLength+1)
	}
	from := pacedReader{x: x, left: readStep, deadline: time.Now().Add(ioTimeout)}
	var body []byte
	for {
		if len(body) == cap(body) {
			// One byte more than size leaves room for the read that finds the end, or that shows the body to be too
			// long.
			grown := int(min(size+1, max(first, 4*int64(len(body)))))
			if x.AdmitBody != nil {
				if err := x.AdmitBody(grown); err != nil {
					x.noteShortage()
					return nil, err
				}
			}
			if err := x.Reserve(grown); err != nil { // the smaller buffer stays charged: it is in memory until it is collected
				return nil, err
			}
			body = append(make([]byte, 0, grown), body...)
		}
		n, err := from.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		switch {
		case int64(len(body)) > limit:
			return nil, tooLarge(int64(len(body)), limit, setting)
		case err == io.EOF:
			return body, nil
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil, refuse(http.StatusRequestTimeout, protocol.Timeout, "the request body did not arrive in time: got %d bytes", len(body))
		case err != nil:
			return nil, refuse(http.StatusBadRequest, protocol.BadRequest, "the request body ends after %d bytes: %v", len(body), err)
		}
	}
}
