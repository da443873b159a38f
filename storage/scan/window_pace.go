package scan

import "time"

// Pace limits a byte rate. The zero value starts at the first call.
//
// Ownership: one goroutine.
type Pace struct{ since, bytes int64 }

// Pause records that n more bytes were read at now, in ns, and returns how long to wait to stay within rate bytes
// per second. Idle time does not build up credit.
//
// Bounds: the result is at most the time that n bytes take at the rate. A clock that was set back restarts the
// pacing.
func (p *Pace) Pause(now, n, rate int64) time.Duration {
	take := func(bytes int64) int64 { return int64(float64(bytes) / float64(rate) * 1e9) }
	if p.since == 0 {
		p.since = now
	}
	p.bytes += n
	due := p.since + take(p.bytes)
	switch {
	case due-now > take(n): // the clock was set back
		p.since, p.bytes, due = now, n, now+take(n)
	case due <= now: // the reader is slower than the rate, and gets no credit for that
		p.since, p.bytes, due = now, 0, now
	}
	return time.Duration(due - now)
}
