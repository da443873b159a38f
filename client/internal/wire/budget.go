package wire

import "sync/atomic"

// The largest bounds that a Budget can have.
const (
	BudgetRecords = 1<<(63-budgetShift) - 1
	BudgetBytes   = 1 << (budgetShift - 1)
)

const budgetShift = 40

// Budget counts the records that a producer holds, and their bytes.
//
// Ownership: safe for concurrent use; the bounds are set before.
type Budget struct {
	MaxRecords, MaxBytes int

	held atomic.Uint64 // records in the high bits, bytes in the low ones, so that one operation changes both
}

// Take counts n records of so many bytes if they fit and less than MaxBytes are held: what comes last may go
// beyond, so that a large message needs no gap of its size, for which it could wait for ever.
func (b *Budget) Take(n, bytes int) bool {
	for {
		v := b.held.Load()
		next := v + uint64(n)<<budgetShift + uint64(bytes)
		if next>>budgetShift > uint64(b.MaxRecords) || v&(1<<budgetShift-1) >= uint64(b.MaxBytes) {
			return false
		}
		if b.held.CompareAndSwap(v, next) {
			return true
		}
	}
}

// Give returns what Take took.
func (b *Budget) Give(n, bytes int) { b.held.Add(-(uint64(n)<<budgetShift + uint64(bytes))) }

// Held is what was taken and not given back.
func (b *Budget) Held() (records, bytes int) {
	v := b.held.Load()
	return int(v >> budgetShift), int(v & (1<<budgetShift - 1))
}
