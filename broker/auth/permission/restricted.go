package permission

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// This file finds the queues and groups that must not hold back the publishers of a topic.
//
// Whoever may use a queue or group can make it fall behind, no matter who has created it. So it is restricted if a user
// who may only read the topic can use it, unless a rule gives one of the topic's readers the right write on it. That
// follows from the users and rules alone, so every node decides alike and nothing is stored.

// RestrictedAdvice says how to lift the restriction.
const RestrictedAdvice = "an admin can lift the restriction with: millrace acl add USER write group:NAME"

// maxCached bounds the decisions that are remembered.
const maxCached = 1 << 15

var (
	changesTopic = access.RightsOf(protocol.RightWrite, protocol.RightAlter, protocol.RightDelete)
	usesGroup    = access.RightsOf(protocol.RightRead, protocol.RightCreate, protocol.RightDelete)
)

// RestrictedReaders decides which queues and groups are restricted. In its zero value none is, as without authentication.
//
// Ownership: safe for concurrent use. Each publish to a topic with max_backlog asks, so no lock is held during a decision.
type RestrictedReaders struct {
	current atomic.Pointer[func() *auth.Table] // nil = authentication is off
	cache   atomic.Pointer[decisions]
}

// decisions is what has been derived from one table.
type decisions struct {
	table *auth.Table
	users func() []*auth.View // without admins

	mu      sync.RWMutex
	decided map[reader]bool
}

// reader is a queue or group of a topic.
type reader struct{ topic, name string }

// Follow makes the decisions follow the table that current returns.
func (r *RestrictedReaders) Follow(current func() *auth.Table) { r.current.Store(&current) }

// Has reports whether the queue or group with that name is restricted in a topic, which means that its backlog must not
// get publishers refused. Without authentication none is. The cached decisions are dropped whenever the table of users
// and rules has changed.
func (r *RestrictedReaders) Has(topic, name string) bool {
	current := r.current.Load()
	if current == nil {
		return false
	}
	d := r.cache.Load()
	if table := (*current)(); d == nil || d.table != table {
		d = newDecisions(table)
		r.cache.Store(d)
	}
	return d.restricts(reader{topic, name})
}

func newDecisions(table *auth.Table) *decisions {
	users := sync.OnceValue(func() []*auth.View { return viewsOf(table) })
	return &decisions{table: table, users: users, decided: make(map[reader]bool)}
}

// viewsOf returns the rights of all users but admins, and of the principals of certificates that have only rules.
func viewsOf(table *auth.Table) (views []*auth.View) {
	for _, u := range table.Users() {
		if u.Roles&access.RoleAdmin == 0 {
			views = append(views, table.View(u.Name).FromAnyHost())
		}
	}
	seen := make(map[string]bool)
	for _, r := range table.Rules() {
		if r.Deny || r.Subject != access.SubjectUser || seen[r.Name] || table.User(r.Name) != nil {
			continue
		}
		seen[r.Name] = true
		own := certs.Aliases{RulesOnly: true}.Table(table, r.Name)
		views = append(views, own.View(r.Name).FromAnyHost())
	}
	return views
}

// restricts reports whether a queue or group is restricted: the rights of some user make it so, and those of no user
// exempt it. Publishes ask for this, so the answer is cached.
func (d *decisions) restricts(key reader) bool {
	d.mu.RLock()
	restricted, known := d.decided[key]
	d.mu.RUnlock()
	if known {
		return restricted
	}
	restricted = slices.ContainsFunc(d.users(), key.restrictedBy) && !slices.ContainsFunc(d.users(), key.exemptedBy)
	d.mu.Lock()
	defer d.mu.Unlock()
	for other := range d.decided { // evicts at random, so that a few readers too many do not make every lookup miss
		if len(d.decided) < maxCached {
			break
		}
		delete(d.decided, other)
	}
	d.decided[key] = restricted
	return restricted
}

// restrictedBy reports whether a user's rights make the queue or group restricted: the user may use it, and so make it
// fall behind, but may only read its topic. A user with the role consumer does not count, because that role may pause
// and delete every queue, and publishers are meant to wait for its workers.
func (r reader) restrictedBy(user *auth.View) bool {
	onTopic := user.Rights(access.ResourceTopic, r.topic)
	onlyReads := onTopic.Has(protocol.RightRead) && onTopic&changesTopic == 0 && user.User.Roles&access.RoleConsumer == 0
	return onlyReads && user.Rights(access.ResourceGroup, r.name)&usesGroup != 0
}

// exemptedBy reports whether a user's rights lift the restriction of the queue or group. An admin does that on purpose,
// by giving a reader of the topic the right write on it.
func (r reader) exemptedBy(user *auth.View) bool {
	return user.Allows(access.ResourceTopic, r.topic, protocol.RightRead) && user.Allows(access.ResourceGroup, r.name, protocol.RightWrite)
}
