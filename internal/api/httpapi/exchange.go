package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/broker/inproc"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxRequestBytes = 1 << 20  // of a JSON body that holds no message
	maxBatchBytes   = 16 << 20 // of a JSON body that holds messages
	maxReplyBytes   = 8 << 20  // a response takes no further message beyond this size
	maxWait         = 5 * time.Minute
)

// exchange is one request and its response.
type exchange struct {
	*Server
	w http.ResponseWriter
	r *http.Request

	peer       *peer
	credential *credential // nil with auth = off
	reserved   int64       // bytes of the in-flight budget
	holding    holding
}

func (s *Server) exchange(rt *route, w http.ResponseWriter, r *http.Request) {
	x := &exchange{Server: s, w: w, r: r, peer: r.Context().Value(peerKey{}).(*peer)}
	defer x.endHolding()
	defer func() { s.inflight.Add(-x.reserved) }()
	err := x.authorize(&rt.need)
	if err == nil {
		err = rt.serve(x)
	}
	if err != nil {
		x.fail(err)
	}
}

// charge takes n bytes of the in-flight budget until the request ends.
func (x *exchange) charge(n int) {
	x.reserved += int64(n)
	x.inflight.Add(int64(n))
}

// overBudget reports whether bodies take too much memory. A request that is alone may exceed the budget.
func (x *exchange) overBudget() bool {
	used := x.inflight.Load()
	return used > x.reserved && !x.roomForBodies(used)
}

// replyFull reports whether a response with size bytes of messages takes no further one.
func (x *exchange) replyFull(size int) bool {
	return size >= maxReplyBytes || size > 0 && !x.hold(0)
}

// reserve is charge that refuses the request if the budget is exhausted.
func (x *exchange) reserve(n int) error {
	if x.charge(n); !x.withinAllowance(n) && x.overBudget() {
		return &protocol.Error{Code: protocol.Throttled, Detail: "bytes of HTTP bodies in memory", Actual: uint64(x.inflight.Load()),
			Limit: uint64(x.options.InflightBytes), Setting: "limits.inflight_bytes"}
	}
	return nil
}

// transferTime is how long a client may take to send or receive n bytes.
func transferTime(n int64) time.Duration { return ioTimeout + time.Duration(n/minRate)*time.Second }

// readBody reads at most limit bytes. Memory grows with what arrives, not with what Content-Length announces.
func (x *exchange) readBody(limit int64, setting string) ([]byte, error) {
	size := x.r.ContentLength
	if size == 0 {
		return []byte{}, nil
	}
	if encoding := x.r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" {
		return nil, refuse(http.StatusUnsupportedMediaType, protocol.Unsupported, "Content-Encoding %.40q: send the body uncompressed", encoding)
	}
	if size > limit {
		return nil, tooLarge("request body", size, limit, setting)
	}
	if size < 0 {
		size = limit
	}
	if size >= minRate {
		if err := http.NewResponseController(x.w).SetReadDeadline(time.Now().Add(transferTime(size))); err != nil {
			return nil, err
		}
	}
	var body []byte
	for {
		if len(body) == cap(body) {
			grown := int(min(size+1, max(32<<10, 4*int64(len(body)))))
			if err := x.reserve(grown); err != nil { // the smaller buffer stays charged: it is in memory until it is collected
				return nil, err
			}
			body = append(make([]byte, 0, grown), body...)
		}
		n, err := x.r.Body.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		switch {
		case int64(len(body)) > limit:
			return nil, tooLarge("request body", int64(len(body)), limit, setting)
		case err == io.EOF:
			return body, nil
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil, refuse(http.StatusRequestTimeout, protocol.Timeout, "the request body did not arrive in time: got %d bytes", len(body))
		case err != nil:
			return nil, badRequest("the request body ends after %d bytes: %v", len(body), err)
		}
	}
}

// allowWrite gives the client time to take n bytes.
func (x *exchange) allowWrite(n int) {
	_ = http.NewResponseController(x.w).SetWriteDeadline(time.Now().Add(transferTime(int64(n)))) // fails only on a closed connection, and then so does the write
}

// send writes a whole response.
func (x *exchange) send(status int, contentType []string, body []byte) (written bool) {
	return x.sendText(status, contentType, &messageLines{text: body})
}

func (x *exchange) sendText(status int, contentType []string, body *messageLines) (written bool) {
	h := x.w.Header()
	if h["Content-Type"] = contentType; x.r.Method != http.MethodPost { // responses to POST are not cached anyway
		h["Cache-Control"] = noStore
	}
	if body.size() > 1024 { // net/http sets the length of short bodies
		h.Set("Content-Length", strconv.Itoa(body.size()))
	}
	x.allowWrite(body.size())
	x.w.WriteHeader(status)
	err := x.writeBody(body)
	if err != nil {
		x.options.Log.Debug("HTTP response not sent", "peer", x.r.RemoteAddr, "error", err)
	}
	return err == nil
}

func (x *exchange) sendJSON(status int, contentType []string, v any) (written bool) {
	body, err := encodeJSON(v)
	if err != nil {
		x.fail(err)
		return false
	}
	return x.sendText(status, contentType, &body)
}

func encodeJSON(v any) (messageLines, error) {
	if list, ok := v.(contentList); ok {
		return list.encode()
	}
	var body bytes.Buffer
	err := json.NewEncoder(&body).Encode(v)
	return messageLines{text: body.Bytes()}, err
}

// origin describes the HTTP client to the broker.
func (x *exchange) origin() *inproc.Origin {
	o := &inproc.Origin{Addr: x.peer.addr}
	if x.credential != nil {
		o.Identity.Store(x.credential.identity)
	}
	return o
}

// currentHost returns the server once it knows every change that the cluster has made so far.
func (x *exchange) currentHost() (inproc.Host, error) {
	host, err := x.broker.Host(x.r.Context())
	if err == nil {
		host.Refresh(x.r.Context())
	}
	return host, err
}

// connect opens a client whose connections come from the given origin.
func (s *Server) connect(ctx context.Context, from *inproc.Origin, options ...client.Option) (*client.Client, error) {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return s.broker.Dial(ctx, from) }
	return client.Open(ctx, "", append(options, client.Name(clientName), client.Dialer(dial), client.RequestTimeout(15*time.Second))...)
}

// clientName is how the API's connections appear in `millrace conns`.
const clientName = "http-api"

// admin is an administrative request with its own connection to the broker.
type admin struct {
	*exchange
	*client.Client
	ctx context.Context
}

// withClient adapts an administrative handler to the route table.
func withClient[In, Out any](serve func(admin, *In) (Out, error)) func(*exchange, *In) (Out, error) {
	return withRoom(func(x *exchange, in *In) (out Out, err error) {
		ctx, giveUp := context.WithCancelCause(x.r.Context())
		defer giveUp(nil)
		from := x.origin()
		from.GiveUp = giveUp
		c, err := x.connect(ctx, from)
		if err != nil {
			return out, err
		}
		out, err = serve(admin{x, c, ctx}, in)
		if errors.Is(err, context.Canceled) && !errors.Is(err, protocol.UnknownOutcome) {
			err = cmp.Or(context.Cause(ctx), err)
		}
		return out, errors.Join(err, c.Close())
	})
}
