package clientmem

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

// BufferSetting names the limit of requests and responses in errors.
const BufferSetting = "buffer_memory"

// BufferAdvice says what an operator can do when they are refused.
const BufferAdvice = "give the process more memory, or use smaller messages, fewer clients or less state"

// guaranteedDivisor is the memory limit divided by what each Account may always hold. One listener therefore cannot stop
// another, which it may be waiting for.
const guaranteedDivisor = 64

// Account is the part of the budget that one kind of buffer holds, such as the bodies of HTTP requests.
//
// Its owner counts the bytes, and asks before it allocates more. The more that work matters, the further it may fill the
// memory limit: see Fits, FitsLarge and FitsDelivery. A nil Account allows everything.
//
// Ownership: safe for concurrent use.
type Account struct {
	budget  *Budget
	held    func() int64
	reclaim func()
}

// Open adds an account for buffers that also have a limit of their own. held returns their bytes, and must not lock.
// reclaim takes memory from stalled clients, and may be nil.
//
// A limit above the default is the operator's decision, so the result is then nil.
func (b *Budget) Open(limit int64, held func() int64, reclaim func()) *Account {
	if limit > memlimit.ForBuffers(protocol.MaxInflight, memlimit.Current()) {
		return nil
	}
	a := &Account{budget: b, held: held, reclaim: reclaim}
	for {
		before := b.accounts.Load()
		after := append(slices.Clip(*before), a)
		if b.accounts.CompareAndSwap(before, &after) {
			return a
		}
	}
}

// InFlight returns the bytes of all accounts.
func (b *Budget) InFlight() (bytes int64) {
	for _, a := range *b.accounts.Load() {
		bytes += a.held()
	}
	return max(0, bytes)
}

// InFlightLimit returns what state and clients leave of the memory limit.
func (b *Budget) InFlightLimit() int64 { return max(0, b.memoryLimit.Load()-b.other()-b.Used()) }

// free returns what is left of the memory limit. It is negative while that is exceeded.
func (b *Budget) free() int64 { return b.InFlightLimit() - b.InFlight() }

// hasFree reports whether bytes fit in the memory limit and the headroom.
func (b *Budget) hasFree(bytes int64) bool { return bytes-b.free() <= b.headroom.Load() }

// guaranteed returns the bytes that each Account may hold however short memory is, so that one listener cannot stop
// another.
func (b *Budget) guaranteed() int64 { return b.memoryLimit.Load() / guaranteedDivisor }

// Fits reports whether the account may take more bytes for a usual request. It may if it stays within its small
// guaranteed amount, or if an eighth of the memory limit remains free for large requests and deliveries.
func (a *Account) Fits(more int64) bool {
	if a == nil {
		return true
	}
	return a.held()+more <= a.budget.guaranteed() || !a.Short(more)
}

// Short reports whether memory would be short after taking more bytes: less would be free than an eighth of the memory
// limit, or than a waiting large delivery needs.
func (a *Account) Short(more int64) bool {
	return a != nil && more > a.budget.free()-max(a.budget.memoryLimit.Load()/8, a.budget.keptFree())
}

// FitsLarge is like Fits, but may also use the last eighth of the memory limit and the host's headroom. The account's
// owner grants that to one request at a time, so that requests which each hold a part of their memory cannot all wait
// for each other.
func (a *Account) FitsLarge(more int64) bool {
	return a.Fits(more) || a.budget.hasFree(more+a.budget.keptFree())
}

// FitsDelivery reports whether the account may take more bytes for a stored message on its way to a client. Deliveries
// must go on, since they are what shrinks the broker's state. Beyond FitsLarge, a message of any size therefore fits
// while little else is in flight. If a large message does not fit, memory is kept free for its next attempt.
func (a *Account) FitsDelivery(more int64) bool {
	if a.FitsLarge(more) {
		return true
	}
	b := a.budget
	alone := b.InFlight() <= 2*b.guaranteed()
	if alone || more >= b.keptFree() && b.hasFree(more) {
		return true
	}
	b.givePrecedence(more)
	return false
}

// Reclaim asks the owners of all accounts to take memory back from their stalled clients, because a request lacks
// memory. The caller must hold no lock.
func (a *Account) Reclaim() {
	if a == nil {
		return
	}
	for _, other := range *a.budget.accounts.Load() {
		if other.reclaim != nil {
			other.reclaim()
		}
	}
}

// Refuse counts the refusal of a request that did not fit, and returns its error.
func (a *Account) Refuse() error {
	a.budget.bufferRefusals.note()
	return &protocol.Error{Code: protocol.Throttled, Setting: BufferSetting,
		Detail: "the server has no memory for this message now (" + BufferSetting + ")",
		Hint:   "try again later; " + BufferAdvice}
}
