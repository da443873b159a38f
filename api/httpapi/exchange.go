package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

const (
	maxRequestBytes = 1 << 20  // of a JSON body that holds no message
	maxBatchBytes   = 16 << 20 // of a JSON body that holds messages
	maxWait         = 5 * time.Minute
)

// exchange is one request and its response.
type exchange struct {
	*Server
	w http.ResponseWriter
	r *http.Request

	peer       *peer
	credential *credential // nil with auth = off
	quota      httplimit.Quota
	scope      *binding.Scope // from bindingParameter, or nil
	produced   bool           // its messages were sent to the server, which counts those that it refuses
}

func (s *Server) newExchange(w http.ResponseWriter, r *http.Request) *exchange {
	return &exchange{Server: s, w: w, r: r, quota: httplimit.Quota{Budget: &s.budget, W: w, R: r}}
}

// exchange serves one request of a route: it authorizes the request, runs the handler, and answers an error with a
// problem. The broker never sees a publish or settlement that the API itself refuses, so exchange reports those for the
// diagnosis of queues.
func (s *Server) exchange(rt *route, w http.ResponseWriter, r *http.Request) {
	x := s.newExchange(w, r)
	x.peer = r.Context().Value(peerKey{}).(*peer)
	x.quota.Conn, x.quota.Client.Addr = x.peer.conn, x.peer.addr.Addr()
	defer x.quota.End()
	err := x.authorize(&rt.need)
	if err == nil {
		err = x.whileLoggedIn(rt.serve)
		if err != nil && rt.settles {
			x.noteRefusedSettlement(problemOf(err))
		}
	}
	if err != nil {
		if rt.need.what == topicWriter.what && !x.produced {
			x.noteRefusal(1, problemOf(err))
		}
		x.fail(err)
	}
}

// send writes a whole response.
func (x *exchange) send(status int, contentType []string, body []byte) (written bool) {
	return x.sendText(status, contentType, &messageLines{text: body})
}

// sendText writes a whole response, and reports whether that succeeded. A failure is only logged, since the client is
// gone or too slow.
func (x *exchange) sendText(status int, contentType []string, body *messageLines) (written bool) {
	h := x.w.Header()
	h["Content-Type"] = contentType
	if x.r.Method != http.MethodPost { // responses to POST are not cached anyway
		h["Cache-Control"] = noStore
	}
	if body.size() > 1024 { // net/http sets the length of short bodies
		h.Set("Content-Length", strconv.Itoa(body.size()))
	}
	x.quota.AllowWrite(body.size())
	x.w.WriteHeader(status)
	err := x.quota.WriteBody(body.size(), body.memory(), body.writeTo)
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

// encodeJSON encodes a response. A list of messages encodes itself, so that large values are not copied.
func encodeJSON(v any) (messageLines, error) {
	if list, ok := v.(contentList); ok {
		return list.encode()
	}
	var body bytes.Buffer
	err := json.NewEncoder(&body).Encode(v)
	return messageLines{text: body.Bytes()}, err
}

// origin describes the HTTP client for a connection to the broker within this process: its address, whether it came
// through a proxy, and who it has authenticated as. The broker applies that user's rights and quotas to the connection.
func (x *exchange) origin() *inproc.Origin {
	o := &inproc.Origin{Addr: x.peer.addr, Relayed: x.viaProxy()}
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

// connect opens a Go client to the broker within this process, on behalf of the HTTP client that from describes.
func (s *Server) connect(ctx context.Context, from *inproc.Origin, options ...client.Option) (*client.Client, error) {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return s.broker.Dial(ctx, from) }
	return client.Open(ctx, "", append([]client.Option{client.Name(clientName), client.Dialer(dial), client.RequestTimeout(15 * time.Second)}, options...)...)
}

// meteredDialer returns an option for connect that makes the broker's large responses count against the API's memory
// budget, through meter, before the client reads them.
func (s *Server) meteredDialer(from *inproc.Origin, meter *httplimit.Meter) client.Option {
	return client.Dialer(func(ctx context.Context, _, _ string) (net.Conn, error) {
		c, err := s.broker.Dial(ctx, from)
		if err != nil {
			return nil, err
		}
		return meter.Wrap(c), nil
	})
}

// clientName is how the API's connections appear in `millrace conns`.
const clientName = "http-api"

// clientName returns the name under which the request's connections to the broker appear. Requests of the web console
// get a name of their own, so that they can be told from an application's.
func (x *exchange) clientName() string {
	if x.r.Header.Get("X-Requested-With") == "millrace-console" {
		return activity.ConsoleClient
	}
	return clientName
}

// admin is an administrative request with its own connection to the broker.
type admin struct {
	*exchange
	*client.Client
	ctx       context.Context
	available *manage.Availability // skips nothing, except under withPartial
}

// Ask is raw.Client.Ask.
func (a admin) Ask(
	ctx context.Context, op protocol.Opcode, key string,
	ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error },
) error {
	return raw.Of(a.Client).Ask(ctx, op, key, ask, answer)
}

// withClient adapts an administrative handler to the route table. It gives the handler a client with a connection of
// its own, because a slow request would block a shared one. Large responses of the broker count against the memory
// budget; if they do not fit, the handler is cancelled and runs again later.
func withClient[In, Out any](serve func(admin, *In) (Out, error)) func(*exchange, *In) (Out, error) {
	return withRoom(func(x *exchange, in *In) (out Out, err error) {
		ctx, giveUp := context.WithCancelCause(binding.With(x.r.Context(), x.scope))
		meter := x.budget.NewMeter(ctx, giveUp)
		defer meter.Close()
		from := x.origin()
		from.GiveUp = giveUp
		// An operator's connection is admitted even if the memory for clients is full.
		from.Operator = x.byOperator()
		c, err := x.connect(ctx, from, client.Name(x.clientName()), x.meteredDialer(from, meter))
		if err != nil {
			return out, err
		}
		ctx, err = x.continueAttempt(ctx, raw.Of(c))
		if err == nil {
			out, err = serve(admin{x, c, ctx, new(manage.Availability)}, in)
		}
		// Report why the handler was cancelled, such as a lack of room, after which withRoom runs it again. An unknown
		// outcome must stay, because the request may have had an effect.
		if errors.Is(err, context.Canceled) && !errors.Is(err, protocol.UnknownOutcome) {
			err = cmp.Or(context.Cause(ctx), err)
		}
		return out, errors.Join(err, c.Close())
	})
}
