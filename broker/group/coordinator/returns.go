package coordinator

import (
	"sync"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// After a restart or a failover all members join again at once, and thousands of them can take longer than a session.
// While that lasts, a member that is still absent is probably waiting for its turn, so it does not expire.
const (
	// returnCredit is how much each returning group prolongs the wait. A few returns therefore change nothing, and the
	// wait grows only while more than 25 arrive in a second.
	returnCredit = int64(40 * time.Millisecond)
	// maxReturnWait is the longest that one group waits, and the time after which its return counts again.
	maxReturnWait = int64(time.Minute)
)

var errOwnersUnknown = &protocol.Error{Code: protocol.NoQuorum, Detail: "the leaders of the group's partitions have not answered yet"}

// returns detects that many members are reconnecting, and tells until when absent members should be waited for.
//
// Ownership: safe for concurrent use. Its lock is taken last.
type returns struct {
	mu    sync.Mutex
	until int64 // steady time; 0 = no member has returned
}

// note records that a member of one more group has reconnected, which prolongs the wait for absent members of all
// groups by returnCredit. The wait ends at most one session timeout after the last such return.
func (r *returns) note(now, session int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.until = min(max(r.until, now)+returnCredit, now+session)
}

// end returns the time until which absent members are waited for.
func (r *returns) end() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.until
}

// noteReturn records that a member has joined again after a restart or a failover, which makes all groups wait a little
// longer for their absent members. A group counts at most once in maxReturnWait, so that a member that keeps
// reconnecting cannot prolong the wait for ever; mu is held.
func (g *coordinator) noteReturn(now int64) {
	if g.returnedAt == 0 || now-g.returnedAt >= maxReturnWait {
		g.returnedAt = now
		g.groups.returns.note(now, g.groups.config.Session)
	}
}

// waitForReturns puts off the native machine's tick if the group has absent members while many others return, and
// reports whether it did; mu is held.
func (g *coordinator) waitForReturns(now int64) bool {
	hasAbsent := g.machine.Members() > len(g.members)
	if !hasAbsent || now < g.machine.Next() {
		return false
	}
	g.waitUntil = min(g.groups.returns.end(), g.machine.Next()+maxReturnWait)
	return now < g.waitUntil
}

// deadline returns when the coordinator needs its next tick, for its native or its classic members. While some native
// members are disconnected, their timeouts are put off until waitUntil; see waitForReturns. mu is held.
func (g *coordinator) deadline() int64 {
	native := g.machine.Next()
	if g.machine.Members() > len(g.members) {
		native = max(native, g.waitUntil)
	}
	return min(native, g.classic.Next())
}
