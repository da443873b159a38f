package httpapi

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
)

// logout deletes the browser's cookie. It ends the login on this node even if the cluster cannot be told yet.
func logout(x *exchange, _ *struct{}) (_ noContent, err error) {
	x.setCookie("", -1)
	if x.options.Guard == nil {
		return noContent{}, nil
	}
	// The logout must be completed even if the browser goes away.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), shareTimeout)
	defer cancel()
	for _, cookie := range x.loginCookies() {
		if !x.isShared(cookie.Value) {
			x.credentials.forget(secret{cookie: cookie.Value})
			continue
		}
		// The credential is marked and stays in the table, so that it is not made again from the cookie.
		if c := x.loginOf(cookie.Value); c != nil {
			c.removed.Store(true)
		}
		id := loginID(cookie.Value)
		if removeLogin(ctx, x.options.Logins, id) == nil {
			continue
		}
		detail := "the login has ended on this node, but the other nodes could not be told yet; this node keeps trying until it stops"
		if _, stored := x.options.Logins.Login(id); !x.logouts.add(id, stored) {
			detail = "the login could not be ended, because this node cannot reach the others"
		}
		err = &protocol.Error{Code: protocol.NoQuorum, Detail: detail, Hint: "changing the password or revoking the token ends it everywhere"}
	}
	return noContent{}, err
}

// loginCheckInterval is how often a running request looks at its login. A login can end on another node, by age or
// with its password, so there is no single event to wait for.
const loginCheckInterval = time.Second

// whileLoggedIn serves a request, and cancels it if it belongs to a login that ends.
func (x *exchange) whileLoggedIn(serve func(*exchange) error) error {
	if x.credential == nil || !x.credential.login {
		return serve(x)
	}
	return x.untilLogout(serve)
}

// untilLogout serves a request that a login cookie has authenticated. It checks the login every second, and cancels the
// request if the login ends, so that a stream or long poll does not outlast a logout. The error then says so, unless
// the request's outcome is unknown.
func (x *exchange) untilLogout(serve func(*exchange) error) error {
	login := x.credential
	ctx, cancel := context.WithCancelCause(x.r.Context())
	defer cancel(nil)
	request := x.r
	x.r = request.WithContext(ctx)
	defer func() { x.r = request }()
	guard := x.options.Guard
	go func() {
		for login.view(guard.Table()) != nil {
			select {
			case <-time.After(loginCheckInterval):
			case <-ctx.Done():
				return
			}
		}
		cancel(errLoginEnded)
	}()
	err := serve(x)
	if errors.Is(err, context.Canceled) && !errors.Is(err, protocol.UnknownOutcome) {
		return cmp.Or(context.Cause(ctx), err)
	}
	return err
}

// removeLogin removes a login from the cluster's metadata. Anyone can send an unknown cookie, so it proposes no change
// for an ID that the cluster does not store.
func removeLogin(ctx context.Context, logins clusterapi.Logins, id string) error {
	if _, stored := logins.Login(id); !stored {
		if err := logins.Sync(ctx); err != nil { // the login may be newer than this node's metadata
			return err
		}
		if _, stored = logins.Login(id); !stored {
			return nil
		}
	}
	return logins.RemoveLogin(ctx, id)
}

// pendingLogouts are the IDs of the logins that have ended on this node, and that the cluster may still store.
type pendingLogouts struct {
	mu  sync.Mutex
	ids map[string]bool
}

// add records a logout that the cluster has yet to be told of, and reports whether there was room. stored says that the
// cluster is known to have the login. Such IDs are always accepted, and number at most meta.MaxLogins. Any client can
// send unknown cookies, so their number is limited.
func (p *pendingLogouts) add(id string, stored bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ids == nil {
		p.ids = map[string]bool{}
	}
	if stored || len(p.ids) < meta.MaxLogins {
		p.ids[id] = true
	}
	return p.ids[id]
}

func (p *pendingLogouts) has(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ids[id]
}

// repeat retries the logouts that the cluster could not be told of, for up to shareTimeout. A logout is done when its
// login is removed, or turns out not to be stored.
func (p *pendingLogouts) repeat(ctx context.Context, logins clusterapi.Logins) {
	p.mu.Lock()
	ids := slices.Collect(maps.Keys(p.ids))
	p.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, shareTimeout)
	defer cancel()
	if len(ids) == 0 || logins.Sync(ctx) != nil {
		return
	}
	for _, id := range ids {
		if _, stored := logins.Login(id); !stored || logins.RemoveLogin(ctx, id) == nil {
			p.mu.Lock()
			delete(p.ids, id)
			p.mu.Unlock()
		}
	}
}
