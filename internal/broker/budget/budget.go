// Package budget adds up the memory that a node's state takes, and decides whether it may grow.
//
// Each partition has an Account. The owner of a structure reports its size with Set or Add after every change. Those
// never fail, so replay and the work that drains a queue cannot get stuck. Growth is limited in two ways:
//
//   - A request that would add state, such as a new message ID, calls Admit first, and is refused with its error.
//   - State that the broker can do without, such as the keys of a backlog, grows only by Room. Room can be 0, so the
//     owner needs a small minimum of its own with which it still makes progress.
//
// A topic may hold three quarters of what the rest of the node leaves free. One topic therefore cannot take the whole
// budget, and several that keep growing end up with equal parts.
package budget

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/protocol"
)

// Setting is the configuration key of the limit.
const Setting = "limits.state_bytes"

// Unlimited is the limit of a budget that refuses nothing.
const Unlimited = math.MaxInt64

// Budget is the memory for the state of one node.
//
// Ownership: safe for concurrent use. Its locks are leaves.
type Budget struct {
	limit    atomic.Int64
	used     atomic.Int64
	refusals [Kinds]atomic.Uint64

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

// Refusals returns how often Admit has refused state of a kind.
func (b *Budget) Refusals(kind Kind) uint64 { return b.refusals[kind].Load() }

// Account is the memory of one partition.
//
// Ownership: safe for concurrent use. No method allocates, except to return an error.
type Account struct {
	// immutable
	budget *Budget
	topic  *topic

	mu     sync.Mutex
	closed bool                // guarded by mu
	byKind [Kinds]atomic.Int64 // written under mu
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
	return &Account{budget: b, topic: t}
}

// Close returns the account's bytes to the budget. Later changes, and a second Close, have no effect.
func (a *Account) Close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return
	}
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

// add applies a change to the account, its topic and the node. mu is held.
func (a *Account) add(kind Kind, change int64) {
	if a.closed || change == 0 {
		return
	}
	a.byKind[kind].Add(change)
	a.topic.byKind[kind].Add(change)
	a.topic.used.Add(change)
	a.budget.used.Add(change)
}

// share returns how much the topic holds, and how much it may hold beside the rest of the node's state.
func (a *Account) share() (held, allowed int64) {
	held = a.topic.used.Load()
	others := max(0, a.budget.Used()-held)
	return held, max(0, a.budget.Limit()-others) / 4 * 3
}

// Room returns by how many bytes the account may grow now. It is never negative.
func (a *Account) Room() int64 {
	held, allowed := a.share()
	return max(0, allowed-held)
}

// Admit returns a QUOTA error, with the remedy, unless there is room for more bytes of a kind. It reserves nothing: the
// caller reports the new size once the state has grown. A request that adds nothing is always admitted.
func (a *Account) Admit(kind Kind, bytes int64) error {
	held, allowed := a.share()
	if bytes <= 0 || bytes <= allowed-held {
		return nil
	}
	a.budget.refusals[kind].Add(1)
	return &protocol.Error{Code: protocol.Quota, Setting: Setting, Actual: uint64(held + bytes), Limit: uint64(allowed),
		Detail: fmt.Sprintf("the memory budget has no room for more %s: bytes of state of topic %s", kind.Noun(), a.topic.name),
		Hint:   "nothing was stored; " + kind.Remedy() + ", or give the broker more memory; millrace health names the largest users"}
}
