package concurrent

import "sync"

// This file makes the compiler check that a lock is taken: the data is reachable only through the result of Lock.
// It cannot check that the result is dropped at Unlock.

// Guarded is a T with its mutex. The zero value is an unlocked zero T.
type Guarded[T any] struct {
	mu    sync.Mutex
	value T
}

// Lock returns the data, which may be used until Unlock.
func (v *Guarded[T]) Lock() *T {
	v.mu.Lock()
	return &v.value
}

// TryLock is Lock that returns nil instead of waiting.
func (v *Guarded[T]) TryLock() *T {
	if !v.mu.TryLock() {
		return nil
	}
	return &v.value
}

// Unlock releases the lock.
func (v *Guarded[T]) Unlock() { v.mu.Unlock() }

// GuardedRef points to a part of a Guarded[Whole]. It may be kept without the lock.
type GuardedRef[Whole, Part any] struct{ part *Part }

// GuardedRefTo returns a GuardedRef to a part of locked data.
func GuardedRefTo[Whole, Part any](_ *Whole, part *Part) GuardedRef[Whole, Part] {
	return GuardedRef[Whole, Part]{part}
}

// In returns the part to a caller that shows the result of Lock.
func (r GuardedRef[Whole, Part]) In(*Whole) *Part { return r.part }
