package reader

import (
	"slices"
	"time"
)

// A fault of one partition, such as an unreadable segment, suspends only that partition. Dropping the connection would
// discard the data of the others, and make them wait for the backoff too.

// suspend makes a partition subscribe again after a backoff, because it has failed with err. It reports false, and does
// nothing, if no other partition could go on meanwhile.
func (r *reader) suspend(p *part, err error) bool {
	if !p.shares || p.startMoves() {
		return false
	}
	if p.next != p.failedAt {
		p.backoff.Reset()
	}
	pause := p.backoff.Next()
	r.peer.Log.Warn("cannot read a partition now", "topic", r.cfg.Topic, "partition", p.number, "err", err,
		"retry_in", pause)
	p.failedAt, p.resumeAt = p.next, time.Now().Add(pause)
	delete(r.subs, p.sub)
	r.fallBehind(err, p)
	r.suspended = append(r.suspended, p)
	return true
}

// resumeDue subscribes to the suspended partitions whose backoff is over.
func (r *reader) resumeDue() {
	r.suspended = slices.DeleteFunc(r.suspended, func(p *part) bool {
		due := !time.Now().Before(p.resumeAt)
		if due {
			p.resubscribe()
		}
		return due
	})
}

// nextResume returns a channel that fires when resumeDue has work, or nil if no partition is suspended.
func (r *reader) nextResume() <-chan time.Time {
	if len(r.suspended) == 0 {
		return nil
	}
	first := slices.MinFunc(r.suspended, func(a, b *part) int { return a.resumeAt.Compare(b.resumeAt) })
	return time.After(time.Until(first.resumeAt))
}
