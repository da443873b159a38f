package wire

import (
	"math/rand/v2"
	"time"
)

// maxDoublings caps the exponent of a Backoff, so that no shift can overflow.
const maxDoublings = 16

// Backoff is jittered exponential delay: from half to the whole of low·2ⁿ, at most high.
type Backoff struct {
	low, high time.Duration
	n         int
}

// NewBackoff returns a Backoff with its own range.
func NewBackoff(low, high time.Duration) Backoff { return Backoff{low: low, high: high} }

// Next returns the delay before the next attempt.
func (b *Backoff) Next() time.Duration {
	d := min(b.high, b.low<<b.n)
	b.n = min(b.n+1, maxDoublings)
	return d/2 + rand.N(d/2+1)
}

// Reset starts again from the low end.
func (b *Backoff) Reset() { b.n = 0 }
