package jobs

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const (
	// changesKept is how long a queue records its changes after the last JOB_WATCH.
	changesKept = time.Minute
	// watchCheck is how often a held JOB_WATCH checks that its partition and queue are still available.
	watchCheck = time.Second
)

// Changes is the latest changes of a watched queue. It knows nothing of the jobs that clients wait for, so its cost
// does not depend on their number. The partition's lock guards it. The zero value records nothing.
type Changes struct {
	list    []jobwire.Change // at most jobwire.MaxChanges
	next    uint64           // the cursor after list; it starts at random, so that no other list accepts it
	unread  bool             // no response has had the last change, so it may still grow
	readAt  int64            // ns since 1970
	arrived chan struct{}    // closed by the next change; nil = nobody waits
}

// Watched reports whether changes are being recorded.
func (c *Changes) Watched() bool { return c.next != 0 }

// Note records that the jobs in [from, to) have changed, and wakes the queue's watchers. It extends the last change if
// no client has seen that yet. If no client has asked for changesKept, it stops recording.
func (c *Changes) Note(kind jobwire.ChangeKind, from, to uint64, now int64) {
	if !c.Watched() || from >= to {
		return
	}
	if c.arrived != nil {
		close(c.arrived)
		c.arrived = nil
	}
	switch last := len(c.list) - 1; {
	case now-c.readAt > int64(changesKept) && c.unread:
		*c = Changes{}
	case c.unread && c.list[last].Kind == kind && c.list[last].To == from:
		c.list[last].To = to
	default:
		if len(c.list) == jobwire.MaxChanges { // drop the oldest quarter, so that the list is seldom moved
			c.list = slices.Delete(c.list, 0, jobwire.MaxChanges/4)
		}
		c.list = append(c.list, jobwire.Change{Kind: kind, From: from, To: to})
		c.next++
		c.unread = true
	}
}

// await returns a channel that the next change closes. It starts the recording, from a random cursor, if nobody was
// watching.
func (c *Changes) await(now int64) <-chan struct{} {
	if !c.Watched() {
		c.next = rand.Uint64()>>2 | 1<<62
	}
	c.readAt, c.unread = now, false
	if c.arrived == nil {
		c.arrived = make(chan struct{})
	}
	return c.arrived
}

// Watch serves JOB_WATCH, with which a client waits for jobs to end without polling each one. It returns the queue's
// changes after the client's cursor, and waits up to m.HoldMillis for the first. It does not confirm that this node
// still leads, because the client then looks up its jobs, which does.
//
// Errors: protocol.UnknownSubscription; those of the partition and of ctx.
func (x *Finder) Watch(ctx context.Context, m *jobwire.Watch) (jobwire.Changes, error) {
	over := time.After(min(time.Duration(m.HoldMillis)*time.Millisecond, jobwire.MaxHold))
	for {
		changes, arrived, err := x.changesSince(m.Name, m.Cursor)
		if err != nil || changes.Cursor != m.Cursor || m.HoldMillis == 0 {
			return changes, err
		}
		select {
		case <-arrived:
		case <-time.After(watchCheck): // check that the partition and the queue are still available
		case <-over:
			return changes, nil
		case <-ctx.Done():
			return changes, ctx.Err()
		}
	}
}

// changesSince returns the queue's changes after a client's cursor, and a channel that the next change closes. A
// cursor that is too old, or from another recording, gets Missed, and the client must then check all its jobs.
func (x *Finder) changesSince(queue string, cursor uint64) (changes jobwire.Changes, arrived <-chan struct{}, err error) {
	if _, err := x.log.Ready(); err != nil {
		return changes, nil, err
	}
	q, err := x.host.OpenQueueAsItIs(queue).Lock() // catching up causes changes of its own
	if err != nil {
		return changes, nil, err
	}
	defer q.Unlock()
	c := q.Watch()
	arrived = c.await(q.Now)
	behind := c.next - cursor
	changes = jobwire.Changes{Cursor: c.next, Missed: behind > uint64(len(c.list))}
	if !changes.Missed {
		changes.List = slices.Clone(c.list[len(c.list)-int(behind):])
	}
	return changes, arrived, nil
}
