package httpapi

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"maps"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

const (
	credentialAge = 10 * time.Minute // how long a verified password or token is not verified again
	loginAge      = 12 * time.Hour
	maxVerifying  = 2 // passwords that are hashed at a time

	maxLoginBytes = 8 << 10 // of a login's body, which takes from the budget for bodies before any authentication
)

// credential is an identity that the broker has verified. It holds no secret, and stops being valid as soon as the
// user, password or token changes.
type credential struct {
	now      func() int64 // Options.Now
	identity *gate.Identity
	expires  time.Time
	login    bool              // it belongs to a cookie
	removed  atomic.Bool       // by a logout, or for a newer login
	shared   clusterapi.Logins // the cluster, if it stores the login
	id       string            // of that login
	checked  atomic.Pointer[checkedView]
	inflight atomic.Int64 // bytes that its requests have reserved
}

// checkedView is a user's rights under one access table; view is nil if the identity is not valid under it.
type checkedView struct {
	table *auth.Table
	view  *auth.View
}

// view returns the user's current rights, or nil if the credential is no longer valid. The rights are computed again
// only when the access table has changed.
func (c *credential) view(t *auth.Table) *auth.View {
	checked := c.checked.Load()
	if checked == nil || checked.table != t {
		checked = &checkedView{t, c.identity.View(t)}
		c.checked.Store(checked)
	}
	if time.Now().After(c.expires) || c.removed.Load() || c.withdrawn() || c.identity.Expired(t, c.now()) {
		return nil
	}
	return checked.view
}

// withdrawn reports whether this is a login that the cluster stored and has since removed, as after a logout on another
// node.
func (c *credential) withdrawn() bool {
	if c.shared == nil {
		return false
	}
	_, stored := c.shared.Login(c.id)
	return !stored
}

// secret is what a client presents. At most one of password, token, certificate and cookie is set.
type secret struct {
	user, password, token, cookie string
	certificate                   certs.Certificate
}

func (s secret) isPassword() bool { return s.token == "" && s.certificate.IsZero() && s.cookie == "" }

// credentials maps salted hashes of secrets to what they proved. Only valid secrets enter, so the numbers of users,
// tokens and logins bound it.
type credentials struct {
	salt      string
	verifying chan struct{}

	mu     sync.Mutex
	byHash map[[sha256.Size]byte]*credential
}

func (all *credentials) init() {
	all.salt, all.verifying, all.byHash = rand.Text(), make(chan struct{}, maxVerifying), map[[sha256.Size]byte]*credential{}
}

// hash returns the key under which a verified secret is remembered. It is a salted hash, so that the table holds no
// passwords or tokens. The parts are encoded so that different secrets cannot give the same text.
func (all *credentials) hash(s secret) [sha256.Size]byte {
	parts := url.Values{"": {all.salt, s.user, s.password, s.token, s.certificate.Fingerprint(), s.cookie}}
	return sha256.Sum256([]byte(parts.Encode()))
}

func (all *credentials) lookUp(hash [sha256.Size]byte) *credential {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.byHash[hash]
}

// put remembers what a secret has proved. A user can log in any number of times, so beyond meta.MaxUserLogins logins on
// this node, the oldest ends.
func (all *credentials) put(s secret, c *credential) {
	hash := all.hash(s)
	all.mu.Lock()
	defer all.mu.Unlock()
	all.byHash[hash] = c
	// The limit applies only to cookie logins that this node alone keeps, not to those that the cluster stores.
	if !c.login || c.shared != nil {
		return
	}
	logins, oldest := 0, hash
	for h, other := range all.byHash {
		if other.login && other.shared == nil && other.identity.User == c.identity.User {
			logins++
			if h != hash && !other.expires.After(all.byHash[oldest].expires) {
				oldest = h
			}
		}
	}
	if logins > meta.MaxUserLogins {
		all.remove(oldest)
	}
}

// remove ends a credential, also for the requests that are using it; mu is held.
func (all *credentials) remove(hash [sha256.Size]byte) {
	if c := all.byHash[hash]; c != nil {
		c.removed.Store(true)
		delete(all.byHash, hash)
	}
}

// forget ends the credential that a secret has proved, as at a logout.
func (all *credentials) forget(s secret) {
	hash := all.hash(s)
	all.mu.Lock()
	defer all.mu.Unlock()
	all.remove(hash)
}

// sweep drops the credentials that have expired, and the logins that have ended on another node.
func (all *credentials) sweep(now time.Time) {
	all.mu.Lock()
	defer all.mu.Unlock()
	maps.DeleteFunc(all.byHash, func(_ [sha256.Size]byte, c *credential) bool { return now.After(c.expires) || c.withdrawn() })
}

func unauthenticated(detail string) error {
	return &protocol.Error{Code: protocol.Unauthenticated, Detail: detail, Hint: "send Authorization: Bearer TOKEN, or Basic with user and password"}
}

var errLoginEnded = unauthenticated("the login has ended")

// checkLogin fails if the request's login has ended. Call it before sending messages, because whileLoggedIn looks only
// once a second.
func (x *exchange) checkLogin() error {
	if c := x.credential; c != nil && c.login && c.view(x.options.Guard.Table()) == nil {
		return errLoginEnded
	}
	return nil
}

// authenticate sets the request's credential from its Authorization header, login cookie or client certificate.
func (x *exchange) authenticate() (err error) {
	g := x.options.Guard
	if g == nil {
		return nil
	}
	header, p := x.r.Header.Get("Authorization"), x.peer
	// The usual request repeats the header of the previous one on its connection, and needs no lookup.
	if header != "" && header == p.authorization && x.forwardedFor() == p.forwarded && !p.failed && p.credential.view(g.Table()) != nil {
		x.credential = p.credential
		return nil
	}
	scheme, token, _ := strings.Cut(header, " ")
	user, password, basic := x.r.BasicAuth()
	loggedIn, hasCookie := x.cookieLogin()
	var unchecked error // why a cookie could not be checked
	// The cookie may come from a login on another node that this one has not heard of yet. Catch up, and look again.
	if header == "" && loggedIn == nil {
		unchecked = x.awaitLogins()
		loggedIn, hasCookie = x.cookieLogin()
	}
	// The header takes precedence over the cookie, and the cookie over the certificate.
	switch {
	case basic:
		x.credential, err = x.verify(secret{user: user, password: password})
	case strings.EqualFold(scheme, "Bearer") && strings.TrimSpace(token) != "":
		x.credential, err = x.verify(secret{token: strings.TrimSpace(token)})
	case header != "":
		return unauthenticated("the Authorization header is neither Bearer with a token nor valid Basic")
	case hasCookie:
		x.credential = loggedIn
		if loggedIn == nil {
			return cmp.Or(unchecked, errLoginEnded)
		}
	case x.r.TLS != nil && len(x.r.TLS.VerifiedChains) > 0:
		if p.certificate.IsZero() {
			p.certificate = certs.Of(p.conn)
		}
		x.credential, err = x.verify(secret{certificate: p.certificate})
	default:
		return unauthenticated("this broker requires authentication")
	}
	// A failure turns off the shortcut above for good: behind a proxy, guesses on this connection would bypass the
	// limiter.
	p.failed = p.failed || err != nil
	if err == nil {
		p.authorization, p.forwarded, p.credential = header, x.forwardedFor(), x.credential
	}
	return err
}

// logIn verifies a password, token or certificate by opening a connection to the broker with it, so that the broker
// checks and audits the attempt. The proven identity is remembered for credentialAge. An error that says nothing about
// the secret, such as overload, is passed on instead of becoming a 401.
func (x *exchange) logIn(s secret) (*credential, error) {
	from := &inproc.Origin{Addr: x.peer.addr, Certificate: s.certificate}
	var options []client.Option
	if s.token != "" {
		options = append(options, client.Token(s.token))
	} else if s.certificate.IsZero() {
		options = append(options, client.User(s.user, s.password))
	}
	// Only this connection can tell whether the caller is an operator, so it counts as one. The limit on strangers bounds
	// their number.
	from.Operator = true
	c, err := x.connect(x.r.Context(), from, options...)
	switch {
	case err != nil && x.r.Context().Err() != nil:
		return nil, x.r.Context().Err()
	// These errors say nothing about the secret.
	case errors.Is(err, protocol.Quota), err != nil && problemOf(err).Retriable:
		return nil, err
	case err != nil && !s.certificate.IsZero():
		text := "the client certificate names no user"
		if refusal, ok := errors.AsType[*protocol.Error](err); ok && refusal.Hint != "" {
			text += "; " + refusal.Hint
		}
		return nil, unauthenticated(text)
	case err != nil:
		return nil, unauthenticated("invalid user, password or token")
	}
	verified := &credential{now: x.options.Now, identity: from.Identity.Load(), expires: time.Now().Add(credentialAge)}
	x.credentials.put(s, verified)
	return verified, c.Close()
}

type callerInput struct {
	Topic string `query:"topic" doc:"Report the rights on this topic instead of on any topic."`
	Group string `query:"group" doc:"Report the rights on this group or queue instead of on any."`
}

type caller struct {
	Auth    bool     `json:"auth" doc:"false with auth = off, where every caller has every right."`
	User    string   `json:"user"`
	Roles   []string `json:"roles"`
	Rights  rights   `json:"rights"`
	Version string   `json:"version" doc:"Of the broker."`
}

type rights struct {
	Cluster []string `json:"cluster" doc:"Of read, write, create, alter, delete, describe and admin."`
	Topic   []string `json:"topic"`
	Group   []string `json:"group"`
}

// getCaller tells the caller who they are and which rights they have, so that the console can hide what they may not
// do.
func getCaller(x *exchange, in *callerInput) (caller, error) {
	out := caller{Roles: []string{}, Version: x.options.Version}
	view, err := x.view()
	if err != nil {
		return out, err
	}
	// With auth = off there is no view, and the caller has every right.
	if view != nil {
		out.Auth, out.User = true, view.User.Name
		if view.User.Roles != 0 {
			out.Roles = strings.Split(view.User.Roles.String(), ",")
		}
	}
	list := func(on access.Resource, name string) []string {
		names := []string{}
		for right := protocol.RightRead; right <= protocol.RightAdmin; right++ {
			// If the request names no topic or group, a right counts if the user has it on any.
			anyName := name == "" && on != access.ResourceCluster
			if view == nil || anyName && view.Some(on, right) || !anyName && view.Allows(on, name, right) {
				names = append(names, right.String())
			}
		}
		return names
	}
	out.Rights = rights{list(access.ResourceCluster, ""), list(access.ResourceTopic, in.Topic), list(access.ResourceGroup, in.Group)}
	return out, nil
}
