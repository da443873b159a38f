package clientmem

import "time"

// precedenceTime is how long memory is kept free for a large delivery. An equal time follows in which none is, so
// that large deliveries cannot starve the other work either.
const precedenceTime = 3 * time.Second

// precedence is a large delivery that found no room. Without it, smaller requests would take each byte that is freed.
type precedence struct {
	bytes int64
	since time.Time
}

// givePrecedence keeps bytes free for a large delivery that found no room, since smaller requests would otherwise take
// every byte that is freed. It does nothing for a small delivery or one that could never fit. It also does nothing soon
// after the last such reservation, so that other work gets its turn.
func (b *Budget) givePrecedence(bytes int64) {
	if bytes <= 2*b.guaranteed() || bytes > b.InFlightLimit() {
		return
	}
	if last := b.precedence.Load(); last == nil || time.Since(last.since) >= 2*precedenceTime {
		b.precedence.CompareAndSwap(last, &precedence{bytes, time.Now()})
	}
}

// keptFree returns the bytes that are being kept free for a large delivery that found no room (see givePrecedence), or
// 0.
func (b *Budget) keptFree() int64 {
	if p := b.precedence.Load(); p != nil && time.Since(p.since) < precedenceTime {
		return p.bytes
	}
	return 0
}
