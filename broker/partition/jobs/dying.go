package jobs

import (
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// letterWait bounds the wait for a dead letter, because its topic can refuse it for any time.
const letterWait = 3 * time.Second

// recentDeaths returns the offsets of the jobs that have died within letterWait. An older letter that is still missing
// is held up, and waiting for it would delay every lookup.
func (x *Finder) recentDeaths(found []jobwire.Finding) (offsets []uint64) {
	now := x.log.Node.Now()
	for i := range found {
		if f := &found[i]; f.State == protocol.StateDead && env.Age(int64(f.At), now) < letterWait {
			offsets = append(offsets, f.Offset)
		}
	}
	return offsets
}

// AwaitLetters waits up to letterWait until none of some jobs is dying. A client that is then told of their deaths
// finds their letters, and can redrive them at once.
//
// Errors: protocol.UnknownSubscription; those of the partition and of ctx.
func (x *Finder) AwaitLetters(ctx context.Context, queue string, offsets []uint64) error {
	if len(offsets) == 0 {
		return nil
	}
	over := time.After(letterWait)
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
	q, err := x.host.OpenQueueAsItIs(queue).Lock() // the caller has waited for it
	if err != nil {
		return nil, err
	}
	defer q.Unlock()
	isDying := func(offset uint64) bool { return q.Machine.State(offset) == protocol.StateDead }
	if !slices.ContainsFunc(offsets, isDying) {
		return nil, nil
	}
	return q.Watch().await(q.Now), nil
}
