package guard

import (
	"context"
	"log/slog"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/protocol"
)

// Kind of an audit event.
type AuditKind uint8

// The kinds. Each has its own rate limit, so that a flood of one does not hide another.
const (
	AuditAuthFailed AuditKind = iota // a login failed
	AuditThrottled                   // a login was throttled
	AuditAuth                        // a login succeeded
	AuditDenied                      // a request lacked a right
	AuditChanged                     // something was changed, and no data was removed
	AuditDestroyed                   // data was removed, or a setting now removes it

	kinds
)

var kindNames = [kinds]string{"auth_failed", "auth_throttled", "auth", "denied", "changed", "destroyed"}

// String names the kind as the log does.
func (k AuditKind) String() string { return kindNames[k] }

// auditRate is how many events of one kind are written per second; the others are only counted. Changes and removals of
// data are exempt, because only authorized users can cause them.
const auditRate = 5

// meter is the rate limit for the events of one kind.
type meter struct {
	bucket     auth.Bucket
	suppressed int64
}

// Event is an audit event.
type Event struct {
	Kind AuditKind
	User string // empty = not authenticated
	Peer string // the TCP peer, or the address given by a listed proxy
	What string // opcode or mechanism
	On   string // resource and name
	Why  string // the reason for a refusal, or details of a change
}

// Audit logs an event with the attribute audit. If its kind exceeds the rate limit, it only counts it; the next
// logged event reports the count, or Tell does if none follows.
func (g *Guard) Audit(e Event) {
	g.events[e.Kind].Add(1)
	now := g.now()
	g.mu.Lock()
	m := &g.audit[e.Kind]
	if e.Kind < AuditChanged && m.bucket.Take(now, auditRate, 1) > 0 {
		m.suppressed++
		g.mu.Unlock()
		g.silent.Add(1)
		g.suppressed.Add(1)
		return
	}
	left := m.suppressed
	m.suppressed = 0
	g.mu.Unlock()
	g.silent.Add(-left)
	g.write(&e, left)
}

// Stats counts the events of each kind since the broker started, written or not.
func (g *Guard) Stats() []protocol.Stat {
	t := g.Table()
	list := []protocol.Stat{{Name: "users", Value: uint64(t.Len())}, {Name: "rules", Value: uint64(len(t.Rules()))}}
	for k := range kinds {
		list = append(list, protocol.Stat{Name: "audit_" + k.String(), Value: g.events[k].Load()})
	}
	return append(list, protocol.Stat{Name: "audit_suppressed", Value: g.suppressed.Load()}, protocol.Stat{Name: "quota_throttled", Value: g.throttled.Load()})
}

// write logs an event, with the number of its kind that were suppressed before it. Changes and removals are marked as
// required, so that the log does not drop them.
func (g *Guard) write(e *Event, suppressed int64) {
	attrs := []slog.Attr{slog.String("audit", e.Kind.String())}
	for _, a := range [...]struct{ key, value string }{{"user", e.User}, {"peer", e.Peer}, {"what", e.What}, {"on", e.On}, {"why", e.Why}} {
		if a.value != "" {
			attrs = append(attrs, slog.String(a.key, a.value))
		}
	}
	if suppressed > 0 {
		attrs = append(attrs, slog.Int64("suppressed", suppressed))
	}
	level := slog.LevelInfo
	if e.Kind != AuditAuth && e.Kind != AuditChanged {
		level = slog.LevelWarn
	}
	ctx := context.Background()
	if e.Kind >= AuditChanged {
		ctx = logqueue.Require(ctx)
	}
	g.log.LogAttrs(ctx, level, "audit", attrs...)
}

// Tell logs the number of suppressed events, if the rate limit allows. The server calls it periodically.
func (g *Guard) Tell() {
	// silent is the total of suppressed events, which saves taking the lock while there are none.
	if g.silent.Load() == 0 {
		return
	}
	now := g.now()
	for k := range kinds {
		g.mu.Lock()
		m := &g.audit[k]
		if m.suppressed == 0 || m.bucket.Take(now, auditRate, 1) > 0 {
			g.mu.Unlock()
			continue
		}
		left := m.suppressed
		m.suppressed = 0
		g.mu.Unlock()
		g.silent.Add(-left)
		g.write(&Event{Kind: k}, left)
	}
}
