// Package budget adds up the memory that a node's state takes, and decides whether it may grow.
//
// Each partition has an Account. The owner of a structure reports its size with Set or Add after every change. Those
// never fail, so replay and the work that drains a queue cannot get stuck. Growth is limited in two ways:
//
//   - A request that would add state, such as a new message ID, calls Admit first, and is refused with its error.
//   - State that the broker can do without, such as the keys of a backlog, grows only by Room. Room can be 0, so the
//     owner needs a small minimum of its own with which it still makes progress.
//
// State that draining needs, such as leases, is never refused. Its owner stops its growth once it is Overdrawn.
//
// A topic may hold three quarters of what the rest of the node leaves free. One topic therefore cannot take the whole
// budget, and several that keep growing end up with equal parts.
//
// In a cluster, a node also has an account for each partition that it follows, with the sizes that the leader reports.
// It therefore has room for every partition that it may have to lead.
package budget

import (
	"math"
	"sync"
	"sync/atomic"
)

// Setting is the configuration key of the limit.
const Setting = "limits.state_bytes"

// NoTopic is the topic ID of state that belongs to the node as a whole.
const NoTopic = 0

// Unlimited is the limit of a budget that refuses nothing.
const Unlimited = math.MaxInt64

// Default returns the limit for a process with a memory limit, of which a broker in memory takes inMemory bytes for its
// logs. The other half is for buffers, checkpoints that are being read or written, and the garbage collector.
func Default(memoryLimit, inMemory int64) int64 {
	return max(memoryLimit-inMemory, memoryLimit/4) / 2
}

// Budget is the memory for the state of one node.
//
// Ownership: safe for concurrent use. Its locks are leaves.
type Budget struct {
	// Clock is a monotonic clock, in ns, that dates refusals. It is set before the first use, and may be nil.
	Clock func() int64

	limit    atomic.Int64
	used     atomic.Int64
	byKind   [Kinds]atomic.Int64
	reserved atomic.Int64 // the part of used that is in accounts of OpenReserve, or that accounts still await

	refusals  [Kinds]atomic.Uint64
	refusedAt atomic.Int64 // by Clock; 0 = never

	mu     sync.Mutex
	topics map[uint64]*topic // guarded by mu; by ID
}

// topic is the sum of the accounts of one topic.
type topic struct {
	id       uint64
	name     string
	accounts int // guarded by Budget.mu
	used     atomic.Int64
	byKind   [Kinds]atomic.Int64
}

// New returns a budget of limit bytes.
func New(limit int64) *Budget {
	b := &Budget{topics: make(map[uint64]*topic)}
	b.SetLimit(limit)
	return b
}

// SetLimit changes the limit. State that exceeds the new limit is kept.
func (b *Budget) SetLimit(limit int64) { b.limit.Store(limit) }

// Limit returns the size of the budget in bytes.
func (b *Budget) Limit() int64 { return b.limit.Load() }

// Used returns the bytes of all accounts.
func (b *Budget) Used() int64 { return b.used.Load() }

// Free returns the bytes that no account has. It is negative while the budget is exceeded.
func (b *Budget) Free() int64 { return b.Limit() - b.Used() }

// Bytes returns the part of Used that is of one kind.
func (b *Budget) Bytes(kind Kind) int64 { return b.byKind[kind].Load() }

// Reserved returns the part of Used that is kept free for state that other nodes hold now.
func (b *Budget) Reserved() int64 { return b.reserved.Load() }

// Refusals returns how often Admit has refused state of a kind.
func (b *Budget) Refusals(kind Kind) uint64 { return b.refusals[kind].Load() }

// Account is the memory of one partition.
//
// Ownership: safe for concurrent use. No method allocates, except to return an error.
type Account struct {
	// immutable
	budget  *Budget
	topic   *topic
	reserve bool

	followersFree atomic.Int64 // see SetFollowersFree

	mu     sync.Mutex
	closed bool                // guarded by mu
	byKind [Kinds]atomic.Int64 // written under mu
	final  Sizes               // guarded by mu; its sizes when it was closed

	expected Sizes        // guarded by mu; see Expect
	awaited  atomic.Int64 // written under mu; the part of expected that has not been reported yet
}

// Open returns an empty account for a partition of a topic.
func (b *Budget) Open(topicID uint64, name string) *Account {
	b.mu.Lock()
	defer b.mu.Unlock()
	t := b.topics[topicID]
	if t == nil {
		t = &topic{id: topicID, name: name}
		b.topics[topicID] = t
	}
	t.accounts++
	a := &Account{budget: b, topic: t}
	a.SetFollowersFree(Unlimited)
	return a
}

// OpenReserve is Open for a partition that this node follows. The account holds the sizes that the leader reports,
// which keeps that much memory free in case this node has to take over.
func (b *Budget) OpenReserve(topicID uint64, name string) *Account {
	a := b.Open(topicID, name)
	a.reserve = true
	return a
}

// Close returns the account's bytes to the budget. Later changes, and a second Close, have no effect.
func (a *Account) Close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return
	}
	a.final = a.counted()
	a.expect(Sizes{})
	for kind := range Kinds {
		a.add(kind, -a.Bytes(kind))
	}
	a.closed = true

	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	a.topic.accounts--
	if a.topic.accounts == 0 {
		delete(b.topics, a.topic.id)
	}
}

// Bytes returns the size of the account's state of one kind.
func (a *Account) Bytes(kind Kind) int64 { return a.byKind[kind].Load() }

// Sizes are the bytes of each kind.
type Sizes [Kinds]int64

// Sizes returns the account's bytes of every kind.
func (a *Account) Sizes() (sizes Sizes) {
	for kind := range Kinds {
		sizes[kind] = a.Bytes(kind)
	}
	return sizes
}

// LastSizes returns what the account counts against the budget, or what it counted when it was closed.
func (a *Account) LastSizes() Sizes {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return a.final
	}
	return a.counted()
}

// counted returns what the account counts against the budget for each kind: the reported bytes, plus those that Expect
// has reserved and that are not loaded yet. The caller holds mu.
func (a *Account) counted() (sizes Sizes) {
	for kind := range Kinds {
		sizes[kind] = a.Bytes(kind) + a.missing(kind)
	}
	return sizes
}

// Expect reserves memory for state that is being loaded. Each kind then counts with its expected or its reported size,
// whichever is larger. Expect(Sizes{}) ends the reservation.
func (a *Account) Expect(sizes Sizes) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.closed {
		a.expect(sizes)
	}
}

// expect is Expect when mu is held.
func (a *Account) expect(sizes Sizes) {
	for kind := range Kinds {
		before := a.missing(kind)
		a.expected[kind] = sizes[kind]
		a.await(kind, a.missing(kind)-before)
	}
}

// missing returns how many of the bytes that Expect has reserved for a kind are not loaded yet. The caller holds mu.
func (a *Account) missing(kind Kind) int64 { return max(0, a.expected[kind]-max(0, a.Bytes(kind))) }

// await changes the bytes that are reserved for state of a kind that is still being loaded. They count as used, so that
// other topics cannot take the memory meanwhile. The caller holds mu.
func (a *Account) await(kind Kind, change int64) {
	if change == 0 {
		return
	}
	a.awaited.Add(change)
	a.budget.reserved.Add(change)
	a.count(kind, change)
}

// SetSizes is Set for every kind.
func (a *Account) SetSizes(sizes Sizes) {
	for kind := range Kinds {
		a.Set(kind, sizes[kind])
	}
}

// Set reports the size of the state of one kind. It costs one load if the size has not changed.
func (a *Account) Set(kind Kind, bytes int64) {
	if a.Bytes(kind) == bytes {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.add(kind, bytes-a.Bytes(kind))
}

// Add reports a change of size, for a kind that several owners share, such as the queues of a partition.
func (a *Account) Add(kind Kind, change int64) {
	if change == 0 {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.add(kind, change)
}

// add applies a change of size to the account, its topic and the node. Growth first uses up what Expect has reserved,
// so that loaded state is not counted twice. The caller holds mu.
func (a *Account) add(kind Kind, change int64) {
	if a.closed || change == 0 {
		return
	}
	missing := a.missing(kind)
	a.byKind[kind].Add(change)
	a.count(kind, change)
	a.await(kind, a.missing(kind)-missing)
	if a.reserve {
		a.budget.reserved.Add(change)
	}
}

// count applies a change to the sums of the account's topic and of the node.
func (a *Account) count(kind Kind, change int64) {
	a.topic.byKind[kind].Add(change)
	a.topic.used.Add(change)
	a.budget.byKind[kind].Add(change)
	a.budget.used.Add(change)
}
