// Package clientmem adds up the memory that the connected clients of a process hold, and decides whether they may hold
// more. All listeners of the process share one Budget.
//
// Sizes are estimates from counts, like those of package budget. Requests and responses in flight get what state and
// clients leave of the memory limit; see Account.
package clientmem

import (
	"math"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

// Setting names the limit in errors.
const Setting = "client_memory"

// WarningPercent is how full a budget is when health begins to warn.
const WarningPercent = 80

// Advice says what an operator can do about a full budget.
const Advice = "give the process more memory, or connect fewer clients to it"

// Priority says how far beyond the limit a request is still admitted. Each step adds a reserve, so that new clients
// cannot stop the connected ones, and neither can stop jobs from ending.
type Priority int64

// The priorities.
const (
	NewClient Priority = iota
	Connected
	Settling
)

// reserveDivisor is the limit divided by one reserve.
const reserveDivisor = 16

// Budget is the memory for the clients of one process.
//
// Ownership: safe for concurrent use. It takes no lock, and allocates only to return an error.
type Budget struct {
	other func() int64

	memoryLimit atomic.Int64
	added       atomic.Int64
	buffers     atomic.Int64 // see Reserve
	measure     atomic.Pointer[func() int64]
	headroom    atomic.Int64 // of the host beyond memoryLimit, which large messages may use
	accounts    atomic.Pointer[[]*Account]
	precedence  atomic.Pointer[precedence]

	refusals, bufferRefusals refusals

	// HTTPConnections counts the connections to the HTTP API that have made a request. The broker's server cannot count
	// them, because they share a few connections to it.
	HTTPConnections atomic.Int64
}

// New returns the budget of a process with a memory limit. other returns the bytes that it needs for something else,
// such as a broker's state.
func New(memoryLimit int64, other func() int64) *Budget {
	b := &Budget{other: other}
	b.memoryLimit.Store(memoryLimit)
	b.headroom.Store(memlimit.Headroom())
	b.accounts.Store(new([]*Account))
	return b
}

// Unlimited returns a budget that refuses nothing.
func Unlimited() *Budget { return New(math.MaxInt64, func() int64 { return 0 }) }

// SetMemoryLimit changes the memory limit of the process. The new limit is taken to be all that the host has, so large
// messages get no headroom beyond it. No client is disconnected.
func (b *Budget) SetMemoryLimit(bytes int64) {
	b.memoryLimit.Store(bytes)
	b.headroom.Store(0)
}

// Limit returns how many bytes clients may hold before new ones are refused. That is three quarters of the memory
// limit, less what the process needs for its state and what buffers hold beyond their quarter. Clients always get at
// least a quarter.
func (b *Budget) Limit() int64 {
	quarter := b.memoryLimit.Load() / 4
	excess := max(0, b.InFlight()-quarter) // buffers took it while it was free
	return max(quarter, 3*quarter-b.other()-excess)
}

// Borrowed returns by how much a broker's default budget for state has to shrink, so that state and clients together
// stay within seven eighths of the memory limit. Buffers beyond the last eighth count as clients. State always keeps an
// eighth.
func (b *Budget) Borrowed() int64 {
	eighth := b.memoryLimit.Load() / 8
	used := b.Used() + max(0, b.InFlight()-eighth)
	return min(max(0, used-3*eighth), 3*eighth)
}

// Add reports that clients hold more bytes, or fewer if the change is negative. It never fails.
func (b *Budget) Add(change int64) { b.added.Add(change) }

// Measure sets a function whose result Used adds to the bytes reported with Add. It is for the one owner that computes
// its clients' memory from its own counters. bytes must not block.
func (b *Budget) Measure(bytes func() int64) { b.measure.Store(&bytes) }

// Used returns the bytes that clients hold.
func (b *Budget) Used() int64 {
	used := b.added.Load() + b.buffers.Load()
	if measure := b.measure.Load(); measure != nil {
		used += (*measure)()
	}
	return max(0, used)
}

// Percent returns how full the budget is. It exceeds 100 while a reserve is in use.
func (b *Budget) Percent() int { return int(100 * b.Used() / max(1, b.Limit())) }

// Room returns the bytes that are left for requests of a priority, and never less than 0. Each higher priority may
// exceed the limit by one more reserve, so that new clients are refused first.
func (b *Budget) Room(p Priority) int64 {
	limit := b.Limit()
	return max(0, limit+limit/reserveDivisor*int64(p)-b.Used())
}

// Admit returns a refusal unless there is room. It reserves nothing, so concurrent callers may each exceed the limit
// by what they add.
func (b *Budget) Admit(p Priority) error {
	if b.Room(p) > 0 {
		return nil
	}
	return b.Refuse()
}

// Refuse counts a refusal and returns its error. The code is THROTTLED, which all released clients retry.
func (b *Budget) Refuse() error {
	b.refusals.note()
	return &protocol.Error{Code: protocol.Throttled, Setting: Setting,
		Detail: "the server has no memory for more clients (" + Setting + ")",
		Hint:   "try again later; " + Advice}
}

// Refusals returns the number of refusals so far.
func (b *Budget) Refusals() uint64 { return b.refusals.count.Load() }
