package server

import (
	"maps"
	"time"

	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// maxBound limits the unused bindings of a connection. Each counts once, and once more for each partition end.
const maxBound = 16 * protocol.MaxPartitions

// firstBinding keeps the handles of bindings apart from those of partitions in a recording.
const firstBinding = 1 << 31

// bindings holds the scopes that BIND has returned on a connection, until their requests arrive. A destructive request
// that is delayed could hit data that was created after it was sent. So a client first sends BIND, which records what
// exists now as a scope, and the request then affects only that.
type bindings struct {
	byHandle map[uint32]bound
	last     uint32
	size     int // as maxBound counts
}

// bound is a scope and the time of its BIND.
type bound struct {
	scope *binding.Scope
	at    time.Time
}

// size is what the binding counts toward maxBound: 1, and 1 more for each partition whose end it has recorded.
func (b bound) size() int                  { return 1 + len(b.scope.Ends) }
func (b bound) expired(now time.Time) bool { return now.Sub(b.at) > binding.Lifetime }

// add stores a scope, and returns the handle by which a request names it. At the limit it first drops the expired
// scopes.
func (t *bindings) add(s *binding.Scope, now time.Time) (handle uint32, err error) {
	b := bound{s, now}
	if t.size+b.size() > maxBound {
		maps.DeleteFunc(t.byHandle, func(_ uint32, old bound) bool {
			if old.expired(now) {
				t.size -= old.size()
			}
			return old.expired(now)
		})
	}
	if t.size+b.size() > maxBound {
		return 0, &protocol.Error{Code: protocol.Throttled, Detail: "unused bindings of a connection", Actual: uint64(t.size + b.size()), Limit: maxBound,
			Setting: "bindings"}
	}
	// Handles start at firstBinding, also after the counter has wrapped around.
	t.last = max(t.last+1, firstBinding)
	t.byHandle[t.last] = b
	t.size += b.size()
	return t.last, nil
}

// take removes and returns the scope of a handle, so that each is used once. It refuses a scope that has expired, or
// was made for another opcode.
func (t *bindings) take(handle uint32, op protocol.Opcode, now time.Time) (*binding.Scope, error) {
	b, ok := t.byHandle[handle]
	if ok {
		delete(t.byHandle, handle)
		t.size -= b.size()
	}
	if !ok || b.expired(now) || b.scope.Opcode != op && b.scope.Opcode != 0 {
		return nil, &protocol.Error{Code: protocol.UnknownHandle, Detail: "the request's binding has expired or is unknown", Hint: "send BIND again"}
	}
	return b.scope, nil
}

// bind serves BIND. It records the scope of the described request and, for a retry, cancels its earlier attempts. A
// BIND that describes nothing only asks whether the broker has just resumed from a pause.
func (c *conn) bind(r *request) (message, error) {
	var m binding.Request
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	attempt := m.Attempt
	if m.Opcode == 0 && attempt.Request == 0 {
		return &binding.Reply{}, c.server.checkResumed()
	}
	scope, err := c.observe(r, m)
	if err == nil && attempt.Number > 0 {
		err = c.supersede(r, attempt)
	}
	if err != nil {
		return nil, err
	}
	if c.bindings == nil {
		c.bindings = &bindings{byHandle: map[uint32]bound{}}
	}
	handle, err := c.bindings.add(scope.WithAttempt(attempt), time.Now())
	return &binding.Reply{Handle: handle, Scope: scope.String()}, err
}

// observe finds what the request that m describes would affect now, and returns that as a scope. The user needs the
// rights of that request. The scope is nil if m describes no request.
func (c *conn) observe(r *request, m binding.Request) (*binding.Scope, error) {
	if m.Opcode == 0 {
		return nil, nil
	}
	if err := c.server.checkResumed(); err != nil {
		return nil, err
	}
	if _, listed := binding.Rules[m.Opcode]; !listed {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "BIND cannot bind " + m.Opcode.String()}
	}
	if err := c.authorize(&request{opcode: m.Opcode, flags: m.Flags, key: r.key, args: []byte(m.Args)}); err != nil {
		return nil, err
	}
	m.Attempt = binding.Attempt{} // the other nodes may be too old to read it
	r.args = m.AppendTo(nil)
	observed, err := c.route(r, doService)
	if err != nil {
		return nil, err
	}
	return binding.ParseReply(m.Opcode, observed.AppendTo(nil))
}

// supersede is called when a client retries a request. An earlier attempt may still be delayed somewhere, so supersede
// has the service make sure that it can no longer take effect.
func (c *conn) supersede(r *request, attempt binding.Attempt) error {
	ctx, done := c.waitContext(r)
	defer done()
	return service.Interrupted(ctx, c.session().Supersede(ctx, attempt))
}

// admitChange protects against destructive requests that arrive late. If the client has sent BIND for r, the recorded
// scope is attached to r, which limits it to what existed then. Without any BIND on the connection, the request's
// handle is ignored. A request that is harmful if it is late is also refused just after this
// process has resumed from a pause.
func (c *conn) admitChange(r *request) (err error) {
	_, listed := binding.Rules[r.opcode]
	if c.bindings != nil && r.handle != 0 && (listed || binding.Numbered(r.opcode, r.flags, r.args)) {
		if r.scope, err = c.bindings.take(r.handle, r.opcode, time.Now()); err != nil {
			return err
		}
		if err := c.server.service.CheckScope(r.forService(), r.scope); err != nil {
			return err
		}
	}
	// A COMMIT is left to admitCommit.
	if r.opcode != protocol.OpCommit && binding.HarmfulIfLate(r.opcode, r.flags, r.args) {
		return c.server.checkResumed()
	}
	return nil
}

// admitCommit refuses a COMMIT that may have waited in a socket while this process was paused, because it could
// overwrite a newer position. owned says that the commit carries a group member's owner epoch. Such a commit is exempt,
// since the epoch fences it if it is stale. A commit that another node has forwarded gets an error that names the
// leader as the cause.
func (c *conn) admitCommit(owned bool) error {
	if owned {
		return nil
	}
	err := c.server.checkResumed()
	if err != nil && c.cluster != nil && c.cluster.forwarded {
		return binding.ErrLeaderResumed
	}
	return err
}

// checkResumed returns an error for a short time after the process has been suspended. A request that is read then may
// have waited for so long that its sender has given up on it.
func (s *Server) checkResumed() error {
	if s.suspension.Recent(time.Now()) {
		return binding.ErrResumed
	}
	return nil
}
