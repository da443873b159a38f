package jobs

import (
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// letterWait bounds the wait for a dead letter, because its topic can refuse it indefinitely.
const letterWait = 3 * time.Second

// usualLetterWait is the part of letterWait for which a lookup blocks. It usually suffices, so that one request for a status
// finds the job dead, and it is short, because the waits of many jobs share one lookup.
const usualLetterWait = 250 * time.Millisecond

// letterWaitLeft returns how much longer a lookup may delay reporting a job's death while its letter is not stored. It
// is 0 if the job is not dead. A death far in the future, as after a step of the clock, does not wait either.
func letterWaitLeft(f *jobwire.Finding, now int64) time.Duration {
	age := time.Duration(now - int64(f.At))
	if f.State != protocol.StateDead || age.Abs() >= letterWait {
		return 0
	}
	return letterWait - age
}

// deferDeath reports a job that has recently died as retrying until its letter is stored. A client that is told of a
// death can then redrive the job at once.
func (j *jobSearch) deferDeath(ctx context.Context, queue string) error {
	if usual := letterWaitLeft(&j.Finding, j.log.Node.Now()) - (letterWait - usualLetterWait); usual > 0 {
		if err := j.finder.awaitLetters(ctx, queue, []uint64{j.Offset}, min(usual, usualLetterWait)); err != nil {
			return err
		}
	}
	left := letterWaitLeft(&j.Finding, j.log.Node.Now())
	if left == 0 {
		return nil
	}
	q, err := j.queue.Lock()
	if err != nil {
		return err
	}
	defer q.Unlock()
	if q.isDying(j.Offset) {
		j.State, j.At, j.Progress = protocol.StateRetrying, 0, jobwire.ProgressDying
		j.ExpiryMillis = uint32(left.Milliseconds() + 1)
	}
	return nil
}

// isDying reports whether a job has died, and its letter is not stored yet. The queue forgets the job after that.
func (q Queue) isDying(offset uint64) bool { return q.Machine.State(offset) == protocol.StateDead }

// awaitPartLetters waits for the letters of the parts that have recently died. Their deaths cannot be deferred, because
// a callback expects every part to have ended.
func (x *Finder) awaitPartLetters(ctx context.Context, queue string, parts []jobwire.Finding) error {
	var offsets []uint64
	var longest time.Duration
	now := x.log.Node.Now()
	for i := range parts {
		if left := letterWaitLeft(&parts[i], now); left > 0 {
			offsets = append(offsets, parts[i].Offset)
			longest = max(longest, left)
		}
	}
	return x.awaitLetters(ctx, queue, offsets, longest)
}

// AwaitLetters waits up to letterWait until the dead letters of the jobs at offsets, which have just died, are stored.
// A client that is then told of their deaths finds their letters, and can redrive them at once.
//
// Errors: protocol.UnknownSubscription; those of the partition and of ctx.
func (x *Finder) AwaitLetters(ctx context.Context, queue string, offsets []uint64) error {
	return x.awaitLetters(ctx, queue, offsets, letterWait)
}

func (x *Finder) awaitLetters(ctx context.Context, queue string, offsets []uint64, limit time.Duration) error {
	if len(offsets) == 0 {
		return nil
	}
	over := time.After(limit)
	for {
		changed, err := x.watchDying(queue, offsets)
		if changed == nil {
			return err
		}
		select {
		case <-changed:
		case <-over:
			_, err := x.log.Ready() // the next leader writes the letters, so the client must ask there
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// watchDying returns a channel that the queue's next change closes, or nil if none of the jobs is dying.
func (x *Finder) watchDying(queue string, offsets []uint64) (changed <-chan struct{}, err error) {
	q, err := x.host.OpenQueueAsItIs(queue).Lock() // the caller has already waited for the queue
	if err != nil {
		return nil, err
	}
	defer q.Unlock()
	if !slices.ContainsFunc(offsets, q.isDying) {
		return nil, nil
	}
	return q.Watch().await(q.Now), nil
}
