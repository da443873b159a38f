package httpapi

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// sharedPrefix begins the cookie of a login that the cluster stores. Other logins are in one node's memory.
	sharedPrefix = "cluster."

	shareTimeout = 3 * time.Second // for the cluster to store a login or its end
)

type loginInput struct {
	User     string `json:"user"`
	Password string `json:"password"`
	Token    string `json:"token" doc:"Instead of user and password."`
}

// login verifies a password or token and sets a login cookie, so that the console need not keep the secret. In a
// cluster the login is valid on all nodes, if it can be stored there.
func login(x *exchange, in *loginInput) (caller, error) {
	// With auth = off there is nothing to log in to.
	if x.options.Guard == nil {
		return getCaller(x, &callerInput{})
	}
	if (in.Token == "") == (in.User == "" && in.Password == "") {
		return caller{}, badRequest(`give either "user" and "password", or "token"`)
	}
	verified, err := x.verify(secret{user: in.User, password: in.Password, token: in.Token})
	if err != nil {
		return caller{}, err
	}
	x.credential = verified
	if err := x.admitConnection(); err != nil {
		return caller{}, err
	}
	cookie, shared := x.shareLogin(verified.identity)
	// The cluster has not stored the login, or there is no cluster. It is then valid on this node only.
	if !shared {
		cookie = rand.Text()
		x.credential = &credential{now: x.options.Now, identity: verified.identity, expires: time.Now().Add(loginAge), login: true}
		x.credentials.put(secret{cookie: cookie}, x.credential)
	}
	x.setCookie(cookie, int(loginAge/time.Second))
	return getCaller(x, &callerInput{})
}

// shareLogin stores a login in the cluster. A failure is not the user's: the console is needed most
// without a quorum, so the login then holds on this node only.
func (x *exchange) shareLogin(identity *gate.Identity) (cookie string, shared bool) {
	if x.options.Logins == nil {
		return "", false
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), shareTimeout)
	defer cancel()
	cookie, now := sharedPrefix+rand.Text(), x.options.Now()
	err := x.options.Logins.AddLogin(ctx, meta.Login{ID: loginID(cookie), User: identity.User, Credential: identity.Fingerprint(), Expires: now + int64(loginAge)}, now)
	if err != nil {
		x.options.Log.Info("a login holds on this node only", "user", identity.User, "error", err)
	}
	return cookie, err == nil
}

// loginID returns the ID under which the cluster stores a login. It is a hash of the cookie, so that the stored
// metadata cannot be used to log in.
func loginID(cookie string) string {
	hash := sha256.Sum256([]byte(cookie))
	return hex.EncodeToString(hash[:])
}

// loginOf returns the valid login of a cookie, or nil. A login that was made on another node is looked up in the
// cluster's metadata, and cached.
func (x *exchange) loginOf(cookie string) *credential {
	s, table := secret{cookie: cookie}, x.options.Guard.Table()
	c := x.credentials.lookUp(x.credentials.hash(s))
	if c == nil {
		stored, ok := x.storedLogin(cookie)
		identity := gate.IdentityOf(table, stored.User, stored.Credential)
		// x.logouts has the logins that have ended here, but that the cluster could not be told of yet.
		if !ok || identity == nil || x.logouts.has(stored.ID) {
			return nil
		}
		c = &credential{now: x.options.Now, identity: identity, expires: time.Now().Add(time.Duration(stored.Expires - x.options.Now())), login: true,
			shared: x.options.Logins, id: stored.ID}
		x.credentials.put(s, c)
	}
	if c.view(table) == nil {
		return nil
	}
	return c
}

// isShared reports whether only the cluster can know a cookie.
func (s *Server) isShared(cookie string) bool {
	return s.options.Logins != nil && strings.HasPrefix(cookie, sharedPrefix)
}

// storedLogin looks a cookie up among the logins that the cluster stores. It finds none until this node has caught up
// with the cluster, because its copy could still have a login that has ended.
func (x *exchange) storedLogin(cookie string) (meta.Login, bool) {
	if !x.isShared(cookie) || !x.options.Logins.CaughtUp() {
		return meta.Login{}, false
	}
	return x.options.Logins.Login(loginID(cookie))
}

// awaitLogins catches up with the cluster if a cookie may be newer than this node's metadata. It fails if the node has
// not caught up since its start, and so cannot tell a valid login from one that ended while it was down.
func (x *exchange) awaitLogins() error {
	unknown := func(c *http.Cookie) bool {
		_, stored := x.storedLogin(c.Value)
		return x.isShared(c.Value) && !stored
	}
	if !slices.ContainsFunc(x.loginCookies(), unknown) {
		return nil
	}
	if x.options.Logins.CaughtUp() {
		_, err := x.currentHost()
		return err
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), shareTimeout)
	defer cancel()
	if x.options.Logins.Sync(ctx) != nil {
		return &protocol.Error{Code: protocol.NoQuorum, Detail: "this node cannot check the login, because it has not caught up with the cluster since it started",
			Hint: "try again, or log in on this node"}
	}
	return nil
}
