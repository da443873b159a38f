// Package guarded makes the compiler check that a lock is taken: the data is reachable only through the result of Lock.
// It cannot check that the result is dropped at Unlock.
package guarded

import "sync"

// Value is a T with its mutex. The zero value is an unlocked zero T.
type Value[T any] struct {
	mu    sync.Mutex
	value T
}

// Lock returns the data, which may be used until Unlock.
func (v *Value[T]) Lock() *T {
	v.mu.Lock()
	return &v.value
}

// TryLock is Lock that returns nil instead of waiting.
func (v *Value[T]) TryLock() *T {
	if !v.mu.TryLock() {
		return nil
	}
	return &v.value
}

// Unlock releases the lock.
func (v *Value[T]) Unlock() { v.mu.Unlock() }

// Ref points to a part of a Value[Whole]. It may be kept without the lock.
type Ref[Whole, Part any] struct{ part *Part }

// RefTo returns a Ref to a part of locked data.
func RefTo[Whole, Part any](_ *Whole, part *Part) Ref[Whole, Part] { return Ref[Whole, Part]{part} }

// In returns the part to a caller that shows the result of Lock.
func (r Ref[Whole, Part]) In(*Whole) *Part { return r.part }
