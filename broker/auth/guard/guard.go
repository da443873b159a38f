// Package guard holds the security state of a broker: the stored table of users, tokens and rules, quota usage, the
// audit log, and the listener's certificate.
//
//	ACCESS ──▶ Table ◀── atomic ── every request
//	   ▲         │
//	   └─ Change ┘   one at a time: made, written, synced, then published
//
// A cluster stores console logins in its metadata. With a signed cookie, anyone who read the key in a backup could log
// in as any user. Failed logins are limited by address and not by user, because anyone could otherwise delay a user
// everywhere.
package guard

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The ACCESS file of a data directory is a sealed file of this kind, whose body is that of auth.Table.Encode.
// In NewestVersion, edits follow it.
const (
	File = "ACCESS" // its name
	Kind = "access" // of sealed file
)

// Guard is the security of one broker.
//
// Ownership: safe for concurrent use.
type Guard struct {
	// immutable
	disk vfs.FS
	now  func() int64
	log  *slog.Logger

	stored       atomic.Pointer[stored]
	certificates recordedCertificates

	override   atomic.Pointer[auth.Table] // applies instead of stored; nil = none
	overriding sync.Mutex                 // held to set override; taken after changes

	changes sync.Mutex          // held from a table to the next one, over the write of the file
	origins map[string][]string // written under both changes and overriding
	file    *sealed.Growing     // guarded by changes; nil = the next save replaces the file

	// set before the guard is shared
	replicate func(change func(*auth.Table) (*auth.Table, error)) error // nil = standalone
	installed func()

	mu     sync.Mutex
	usage  map[string]*Usage // guarded by mu; by user
	audit  [kinds]meter      // guarded by mu
	silent atomic.Int64      // audit events that were not written yet
	events [kinds]atomic.Uint64

	// atomic
	suppressed atomic.Uint64 // audit events that were not written
	throttled  atomic.Uint64 // runs beyond a quota
}

// Open reads the table of a data directory. Without a file, the table is empty.
//
// Errors: *sealed.Error for a file that is damaged or of a newer version; an error for invalid rows.
func Open(disk vfs.FS, now func() int64, log *slog.Logger) (*Guard, error) {
	g := &Guard{disk: disk, now: now, log: log, usage: make(map[string]*Usage)}
	body, _, err := sealed.ReadEither(disk, File, Kind, NewestVersion)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		var secret [auth.SecretSize]byte
		if _, err := rand.Read(secret[:]); err != nil {
			return nil, err
		}
		g.stored.Store(&stored{table: auth.New(secret)})
		return g, nil
	case err != nil:
		return nil, err
	}
	s, err := decode(body)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", File, err)
	}
	g.stored.Store(s)
	return g, nil
}

// Table returns the current table. Every change gives a new pointer.
func (g *Guard) Table() *auth.Table {
	if table := g.override.Load(); table != nil {
		return table
	}
	return g.stored.Load().table
}

// Change applies change to the current table, and stores and publishes the result.
//
// Durability: durable when it returns nil. After an error the old table stays in use; after a disk error, a restart
// may find either. Errors: those of change; StorageFailed.
func (g *Guard) Change(change func(*auth.Table) (*auth.Table, error)) error {
	if g.replicate != nil {
		return g.replicate(change)
	}
	return g.store(change)
}

// Replicate makes Change call commit instead, which has every node of a cluster Install the changed table. commit may
// call change more than once. Replicate is called before the guard is shared.
func (g *Guard) Replicate(commit func(change func(*auth.Table) (*auth.Table, error)) error) {
	g.replicate = commit
}

// OnInstall sets the function that is called after Install has published a table. It is set before the first Install.
func (g *Guard) OnInstall(f func()) { g.installed = f }

// SetOrigins publishes a table that knows whose dead letters each topic holds (auth.Table.WithOrigins). Nothing is written.
func (g *Guard) SetOrigins(origins map[string][]string) {
	g.changes.Lock()
	defer g.changes.Unlock()
	g.overriding.Lock()
	defer g.overriding.Unlock()
	g.origins = origins
	if table := g.override.Load(); table != nil {
		g.override.Store(table.WithOrigins(origins))
	}
	g.publish(g.stored.Load())
}

// Usage is the combined quota usage of a user's connections.
type Usage struct {
	guard *Guard // immutable

	mu          sync.Mutex
	all         rates  // guarded by mu
	cron        rates  // guarded by mu: the part of all that recurring schedules used
	connections uint32 // guarded by the guard's mu
}

// rates is the usage of the two publish quotas.
type rates struct{ bytes, messages auth.Bucket }

// take charges a publish to a user's quotas of bytes and of messages per second. If either is used up, it charges
// neither, and returns how long to wait and the error. The first Take, of 0 bytes, only checks that quota, so that a
// refusal for messages leaves it untouched.
func (r *rates) take(user *auth.User, now int64, bytes, messages uint64) (time.Duration, *protocol.Error) {
	what, rate := "bytes", user.Quotas.Bytes
	wait := r.bytes.Take(now, rate, 0)
	if wait == 0 {
		what, rate = "messages", user.Quotas.Messages
		if wait = r.messages.Take(now, rate, messages); wait == 0 {
			r.bytes.Take(now, user.Quotas.Bytes, bytes)
			return 0, nil
		}
	}
	return wait, &protocol.Error{Code: protocol.Throttled, Detail: fmt.Sprintf("user %s exceeds the quota of %d %s per second", user.Name, rate, what),
		Setting: what + " of the user"}
}

// usageOf returns the record of a user's quota usage, and creates it if necessary. Before it adds one, it drops those
// of deleted users, which keeps the map bounded; mu is held.
func (g *Guard) usageOf(user string) *Usage {
	u := g.usage[user]
	if u == nil {
		g.forgetUsage()
		u = &Usage{guard: g}
		g.usage[user] = u
	}
	return u
}

// Enter counts a connection of a user, until Leave.
//
// Errors: Quota.
func (g *Guard) Enter(user *auth.User) (*Usage, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	u := g.usageOf(user.Name)
	if limit := user.Quotas.Connections; limit > 0 && u.connections >= limit {
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "connections of user " + user.Name, Actual: uint64(u.connections) + 1, Limit: uint64(limit), Setting: "connections of the user"}
	}
	u.connections++
	return u, nil
}

// forgetUsage drops the usage of deleted users that have no connections, which bounds the map. An existing user keeps
// its usage, so that reconnecting does not reset a quota.
func (g *Guard) forgetUsage() {
	t := g.Table()
	for name, u := range g.usage {
		if u.connections == 0 && t.User(name) == nil {
			delete(g.usage, name)
		}
	}
}

// Leave ends what Enter began.
func (g *Guard) Leave(u *Usage) {
	g.mu.Lock()
	u.connections--
	g.mu.Unlock()
}

// Publish charges a run to its user's quotas.
//
// Errors: Throttled, with the delay in its text and in wait; nothing is charged then.
func (u *Usage) Publish(user *auth.User, now int64, bytes, messages uint64) (wait time.Duration, err error) {
	if u == nil || user.Quotas.Bytes == 0 && user.Quotas.Messages == 0 {
		return 0, nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	wait, refusal := u.all.take(user, now, bytes, messages)
	if refusal == nil {
		return 0, nil
	}
	u.guard.throttled.Add(1)
	refusal.Hint = fmt.Sprintf("retry in %d ms", (wait+time.Millisecond-1)/time.Millisecond)
	return wait, refusal
}

// PublishOccurrence charges one message of a recurring schedule to its owner's quotas. It is refused only if the user's
// schedules alone exceed them. The user's producers, which retry more often and would take all of a quota, get the rest.
//
// Errors: Throttled; nothing is charged then.
func (g *Guard) PublishOccurrence(user *auth.User, now int64, bytes uint64) error {
	g.mu.Lock()
	u := g.usageOf(user.Name)
	g.mu.Unlock()
	u.mu.Lock()
	defer u.mu.Unlock()
	if _, refusal := u.cron.take(user, now, bytes, 1); refusal != nil {
		g.throttled.Add(1)
		refusal.Hint = "raise the quota, or make the user's schedules smaller or less frequent"
		return refusal
	}
	u.all.bytes.Force(now, user.Quotas.Bytes, bytes)
	u.all.messages.Force(now, user.Quotas.Messages, 1)
	return nil
}
