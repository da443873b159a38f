package sqs

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
)

// maxRequestBytes has room for the largest message with every character escaped.
const maxRequestBytes = 8 << 20

// maxSettlement is above the size of a request that deletes ten messages.
const maxSettlement = 4 << 10

// action is one operation of the API. An admin action uses separate connections to the broker; see sessionKey.
type action struct {
	serve func(*exchange) (result any, err error)
	admin bool
}

// messaging makes an action from a handler, whose input it decodes from the request.
func messaging[In, Out any](serve func(*exchange, *In) (Out, error)) action {
	return action{serve: func(x *exchange) (any, error) {
		var in In
		if err := x.encoding.decode(&in); err != nil {
			return nil, err
		}
		return serve(x, &in)
	}}
}

// admin makes an action like messaging does, but marks it as administrative. Such an action uses separate connections
// to the broker, so that it does not delay sends and receives.
func admin[In, Out any](serve func(*exchange, *In) (Out, error)) action {
	return action{messaging(serve).serve, true}
}

func unsupported(instead string) action {
	return action{serve: func(*exchange) (any, error) {
		return nil, unsupportedOperation.errorf("millrace does not support this action. Use: %s", instead)
	}}
}

var actions = map[string]action{
	"SendMessage":                  messaging(sendMessage),
	"SendMessageBatch":             messaging(sendMessageBatch),
	"ReceiveMessage":               messaging(receiveMessage),
	"DeleteMessage":                messaging(deleteMessage),
	"DeleteMessageBatch":           messaging(deleteMessageBatch),
	"ChangeMessageVisibility":      messaging(changeMessageVisibility),
	"ChangeMessageVisibilityBatch": messaging(changeMessageVisibilityBatch),

	"CreateQueue":                admin(createQueue),
	"DeleteQueue":                admin(deleteQueue),
	"PurgeQueue":                 admin(purgeQueue),
	"GetQueueUrl":                admin(getQueueURL),
	"ListQueues":                 admin(listQueues),
	"ListDeadLetterSourceQueues": admin(listDeadLetterSourceQueues),
	"GetQueueAttributes":         admin(getQueueAttributes),
	"SetQueueAttributes":         admin(setQueueAttributes),
	"TagQueue":                   admin(tagQueue),
	"UntagQueue":                 admin(untagQueue),
	"ListQueueTags":              admin(listQueueTags),
	"StartMessageMoveTask":       admin(startMessageMoveTask),
	"CancelMessageMoveTask":      admin(cancelMessageMoveTask),
	"ListMessageMoveTasks":       admin(listMessageMoveTasks),

	identityAction: admin(getCallerIdentity),

	"AddPermission":    unsupported("millrace acl"),
	"RemovePermission": unsupported("millrace acl"),
}

// exchange is one request and its response.
type exchange struct {
	*Server
	r     *http.Request
	peer  *peer
	quota httplimit.Quota

	encoding  encoding
	action    string
	signature signature
	key       *accessKey // nil without a file of keys
	session   *native.Session
	unsent    func()   // called if the response cannot be written
	failures  []string // the error codes in the response

	ctx    context.Context
	cancel context.CancelFunc
}

// context ends with the request, or requestTimeout after its first use.
func (x *exchange) context() context.Context {
	if x.ctx == nil {
		x.ctx, x.cancel = context.WithTimeout(x.r.Context(), requestTimeout)
	}
	return x.ctx
}

// dialClient returns a Go client of the request's user, for the work that the command line does with one.
func (x *exchange) dialClient() (*client.Client, error) {
	token := ""
	if x.key != nil {
		token = x.key.token
	}
	return x.options.Broker.Client(x.context(), token)
}

func (s *Server) closeClient(cl *client.Client) {
	if err := cl.Close(); err != nil {
		s.options.Log.Debug("cannot close a connection to the broker", "error", err)
	}
}

// serve handles one HTTP request: it authenticates the request, finds its action, and runs that in the session of the
// access key.
func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	p := r.Context().Value(peerKey{}).(*peer)
	x := &exchange{Server: s, r: r, peer: p, encoding: queryEncoding(r, &form{}), cancel: func() {},
		quota: httplimit.Quota{Budget: &s.budget, W: w, R: r, Conn: p.conn, Client: httplimit.Client{Addr: p.addr.Addr()}}}
	defer func() { x.cancel(); x.quota.End() }()
	if err := x.read(); err != nil {
		x.respond(nil, err)
		return
	}
	a, ok := actions[x.action]
	// A request that is signed for AWS STS may only ask for the caller's identity.
	if !ok || x.signature.service() == "sts" && x.action != identityAction {
		x.respond(nil, invalidAction.errorf("The action %.100q is not valid for this endpoint.", x.action))
		return
	}
	// The certificate is read once for each connection. It is part of the session's key, so that revoking it ends the
	// session.
	if p.certificate.IsZero() {
		p.certificate = certs.Of(p.conn)
	}
	x.session = s.enter(x.key, sessionKey{addr: p.addr.Addr(), admin: a.admin, certificate: p.certificate}, p.addr.String())
	defer x.session.Leave()
	if err := x.checkCertificate(); err != nil {
		w.Header().Set("Connection", "close") // the client's next one may have a renewed certificate
		x.respond(nil, err)
		return
	}
	x.respond(a.serve(x))
}

// checkCertificate fails if the client's certificate is revoked. Some actions would not notice that, because they answer
// from a cache or use a connection of their own.
func (x *exchange) checkCertificate() error {
	if x.peer.certificate.IsZero() {
		return nil
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), requestTimeout)
	defer cancel()
	return x.session.Connect(ctx)
}

// enter returns the session, a set of connections to the broker, in which a request of the access key as runs. as is
// nil if the gateway has no keys. key selects among the sessions of that access key, and from is the client's address,
// which the broker is told when a new session connects. The caller must call Leave on the result.
func (s *Server) enter(as *accessKey, key sessionKey, from string) *native.Session {
	if as != nil {
		key.token = as.token
	}
	return s.sessions.Enter(key, func() native.Dial {
		dial := s.options.Broker.Dial(upstream.AnyNode, upstream.Credentials{Token: key.token, Certificate: key.certificate})
		// A session also connects outside of requests, and its rights depend on the address.
		return func(ctx context.Context) (net.Conn, error) { return dial(upstream.ForClient(ctx, from)) }
	})
}

// read reads and authenticates the request, and finds its encoding and its action. The checks that need only the
// headers come first, so that a bad request is refused before its body takes memory. It also applies the limit on a
// client's connections.
func (x *exchange) read() (err error) {
	x.signature = signatureOf(x.r)
	r, target := x.r, cmp.Or(x.r.Header.Get("X-Amz-Target"), x.signature.target)
	if target != "" {
		x.encoding = jsonRequest(nil)
	}
	if err := (httplimit.Origin{Hosts: x.options.Hosts, Setting: "--sqs-hosts"}).Check(r, false); err != nil {
		return err
	}
	if err := x.checkMethod(); err != nil {
		return err
	}
	if x.options.Keys != nil {
		if x.key, err = x.signature.admit(r, x.options.Keys, time.Now()); err != nil {
			return err
		}
		x.quota.Allowance = &x.key.inflight
	}
	body, err := x.readVerified()
	if err != nil {
		return err
	}
	// The limit on connections is applied only after the action is known.
	limitErr := x.admitConnection()
	if err := x.decodeAction(target, body); err != nil {
		return err
	}
	// A settlement is served even above the client's limit, because the receives that occupy the client's connections
	// may be waiting for it.
	if settles(x.action) {
		return nil
	}
	return limitErr
}

// settles reports whether an action ends or extends leases.
func settles(action string) bool {
	single := strings.TrimSuffix(action, "Batch")
	return single == "DeleteMessage" || single == "ChangeMessageVisibility"
}

// decodeAction calls findAction, and reserves the memory that the request will need. The budget keeps a reserve for
// deletes and visibility changes. A body that is small enough to be one is therefore parsed first, to see whether it
// may use that reserve.
func (x *exchange) decodeAction(target string, body []byte) error {
	memory := 3 * len(body) // the decoded text, the record and the frame
	if len(body) > maxSettlement {
		if err := x.quota.Reserve(memory); err != nil {
			return err
		}
		return x.findAction(target, body)
	}
	if err := x.findAction(target, body); err != nil {
		return err
	}
	x.quota.Settles = settles(x.action)
	return x.quota.Reserve(memory)
}

// findAction sets the request's action and encoding. The JSON protocol names the action in target, the value of
// X-Amz-Target. The query protocol has no target, and names the action in a parameter.
func (x *exchange) findAction(target string, body []byte) error {
	if target != "" {
		x.encoding, x.action = jsonRequest(body), strings.TrimPrefix(target, "AmazonSQS.")
		return nil
	}
	f, err := parseForm(x.r.URL.RawQuery + "&" + string(body))
	if err == nil {
		x.encoding, x.action = queryEncoding(x.r, f), f.text("Action")
	}
	return err
}

// checkMethod refuses a GET that a web page could have caused. Without keys a page can make up a presigned URL, and over
// plain HTTP a browser does not say which site a GET comes from.
func (x *exchange) checkMethod() error {
	r := x.r
	switch {
	case r.Method == http.MethodPost, r.Method == http.MethodGet && r.Header.Get("Authorization") != "":
	case r.Method != http.MethodGet || !x.signature.presigned:
		return invalidAction.errorf("This is an SQS endpoint. Send a POST request, or a signed GET request.")
	case x.options.Keys == nil && strings.HasPrefix(r.UserAgent(), "Mozilla/"):
		return accessDenied.errorf("A browser can use a presigned URL only if the gateway has access keys.")
	}
	return nil
}

// admitConnection counts the connection toward the limit of its access key, or of its address if the gateway has no keys. Above
// the limit it returns an error, and the connection closes after the response.
func (x *exchange) admitConnection() error {
	client := x.quota.Client
	if x.key != nil {
		x.quota.Client.User, client = x.key.id, httplimit.Client{User: x.key.id}
	}
	if err := x.quota.AdmitHeaders(); err != nil {
		return err
	}
	// An earlier request has already counted the connection for this client.
	if x.peer.admitted && x.peer.client == client {
		return nil
	}
	if err := x.connections.Admit(x.peer.conn, client); err != nil {
		x.quota.W.Header().Set("Connection", "close")
		return requestThrottled.errorf("%v", err)
	}
	x.peer.admitted, x.peer.client = true, client
	return nil
}

// respond writes the result or the error in the request's encoding, and counts it in the metrics. If the write fails,
// it calls x.unsent, with which a receive releases its messages.
func (x *exchange) respond(result any, err error) {
	var body bytes.Buffer
	w, status, requestID := x.quota.W, http.StatusOK, newID(time.Now())
	h := w.Header()
	if err == nil {
		err = x.encoding.encode(&body, x.action, requestID, result)
	}
	if err != nil {
		e := errorOf(err)
		status = e.status
		// The whole request has failed, so the failures of a batch's entries are not sent and do not count.
		x.failures = []string{e.code}
		x.noteRefusal(e)
		if !e.senderFault() {
			x.options.Log.Debug("SQS request failed", "action", x.action, "error", err)
		}
		body.Reset()
		// SDKs that use the JSON protocol take the error code of the older query protocol from this header.
		h.Set("X-Amzn-Query-Error", e.code+";"+e.fault())
		if err := x.encoding.encodeError(&body, requestID, e); err != nil {
			x.options.Log.Error("cannot encode an SQS error", "error", err)
		}
	}
	x.counters.count(x.action, x.failures)
	h["Content-Type"] = x.encoding.contentType()
	h.Set("X-Amzn-Requestid", requestID)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Content-Length", strconv.Itoa(body.Len()))
	x.quota.AllowWrite(body.Len())
	w.WriteHeader(status)
	err = x.quota.WriteBody(body.Len(), body.Cap(), func(w io.Writer) error {
		_, err := w.Write(body.Bytes())
		return err
	})
	if err != nil && x.unsent != nil {
		x.unsent()
	}
}
