package queue

import (
	"math"
	"slices"
	"time"
)

// A key is charged when its message is leased, but the message may be sent only once that lease has committed. This
// file keeps a slow commit from bringing two deliveries of a key closer together than its rate allows.

const (
	// StalledCommit is how long a lease may wait for its commit before a queue with a rate stops leasing, ns. The
	// leases would otherwise pile up, and be delivered all at once.
	StalledCommit = int64(250 * time.Millisecond)
	// stalledCommitPoll is the time between two checks of a stalled commit, ns.
	stalledCommitPoll = int64(50 * time.Millisecond)
)

// keyCommits is the part of keyRates that knows which charged messages may not have been sent yet. Its times are stored
// times. It holds only the leases of about one StalledCommit.
type keyCommits struct {
	charged []uint64        // the hashes that were charged since the last AwaitCommit
	pending []pendingCharge // the earliest first
	checkAt int64           // when NoteCommitted is due, if anything is pending
	stalled bool            // the first of pending has waited for StalledCommit
}

// pendingCharge is a charge of a key for a lease that was not yet seen to commit.
type pendingCharge struct {
	hash, index uint64
	at          int64
}

// AwaitCommit must be called after each lease. index is that of the record whose commit the messages wait for, or 0 if
// they are sent at once.
func (q *Queue) AwaitCommit(index uint64, now int64) {
	r := q.rates()
	if r == nil {
		return
	}
	c, stored := &r.commits, shiftTime(now, -r.shift)
	if len(c.pending) == 0 {
		c.checkAt = addSaturating(stored, StalledCommit)
	}
	if index != 0 {
		for _, hash := range c.charged {
			c.pending = append(c.pending, pendingCharge{hash, index, stored})
		}
	}
	c.charged = c.charged[:0]
}

// CommitStalled reports whether a lease that was charged to a key has waited too long for its commit. The owner must
// then lease nothing.
func (q *Queue) CommitStalled() bool {
	r := q.rates()
	return r != nil && r.commits.stalled
}

// NoteCommitted tells the queue up to which index the log has committed. The owner calls it before each Tick. After a
// stall, the keys whose messages have only now been sent wait for one interval. Other keys are not affected.
func (q *Queue) NoteCommitted(committed uint64, now int64) {
	r := q.rates()
	if r == nil || r.nextCommitCheck() > now {
		return
	}
	c, stored := &r.commits, shiftTime(now, -r.shift)
	sent := slices.IndexFunc(c.pending, func(p pendingCharge) bool { return p.index > committed })
	if sent < 0 {
		sent = len(c.pending)
	}
	if c.stalled {
		for _, p := range c.pending[:sent] {
			q.restartInterval(p.hash, now)
		}
	}
	c.pending = slices.Delete(c.pending, 0, sent)
	if len(c.pending) == 0 {
		c.stalled = false
		return
	}
	c.checkAt = addSaturating(c.pending[0].at, StalledCommit)
	c.stalled = c.checkAt <= stored
	if c.stalled {
		c.checkAt = addSaturating(stored, stalledCommitPoll)
	}
}

// restartInterval makes a key wait as if it had just used its whole burst.
func (q *Queue) restartInterval(hash uint64, now int64) {
	o := q.tracker
	o.rates.setPaid(hash, o.rates.horizon(now), now)
	if k := o.keys[hash]; k != nil && o.scheduler != nil {
		o.scheduler.reschedule(k)
	}
}

// nextCommitCheck returns when NoteCommitted next has work, or math.MaxInt64. r may be nil.
func (r *keyRates) nextCommitCheck() int64 {
	if r == nil || len(r.commits.pending) == 0 {
		return math.MaxInt64
	}
	return shiftTime(r.commits.checkAt, r.shift)
}
