package partition

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/message/jobwire"
)

const (
	// changesKept is how long a queue records its changes after the last JOB_WATCH.
	changesKept = time.Minute
	// watchCheck is how often a held JOB_WATCH checks that its partition and queue are still served.
	watchCheck = time.Second
)

// jobChanges is the latest changes of a watched queue. It knows nothing of the jobs that clients wait for, so its cost
// does not depend on their number. It is guarded by state.mu.
type jobChanges struct {
	list    []jobwire.Change // at most jobwire.MaxChanges
	next    uint64           // the cursor after list; it starts at random, so that no other list accepts it
	unread  bool             // no response has had the last change, so it may still grow
	readAt  int64            // ns since 1970
	arrived chan struct{}    // closed by the next change; nil = nobody waits
}

// noteChange wakes the queue's watchers. state.mu is held.
func (q *queueState) noteChange(kind jobwire.ChangeKind, from, to uint64) {
	c := q.changes
	if c == nil || from >= to {
		return
	}
	if c.arrived != nil {
		close(c.arrived)
		c.arrived = nil
	}
	switch last := len(c.list) - 1; {
	case q.part.state.now-c.readAt > int64(changesKept) && c.unread:
		q.changes = nil
	case c.unread && c.list[last].Kind == kind && c.list[last].To == from:
		c.list[last].To = to
	default:
		if len(c.list) == jobwire.MaxChanges {
			c.list = slices.Delete(c.list, 0, jobwire.MaxChanges/4)
		}
		c.list = append(c.list, jobwire.Change{Kind: kind, From: from, To: to})
		c.next++
		c.unread = true
	}
}

// noteTicket is noteChange for a delayed message, which concerns every queue. mu is held.
func (st *state) noteTicket(ticket uint64) {
	if !st.watched {
		return
	}
	st.watched = false
	for _, q := range st.queues {
		q.noteChange(jobwire.TicketsEnded, ticket, ticket+1)
		st.watched = st.watched || q.changes != nil
	}
}

// WatchJobs executes JOB_WATCH. It confirms no leadership: the lookups that follow do.
//
// Errors: protocol.UnknownSubscription; those of the partition and of ctx.
func WatchJobs(ctx context.Context, p *Partition, m *jobwire.Watch) (jobwire.Changes, error) {
	over := time.After(min(time.Duration(m.HoldMillis)*time.Millisecond, jobwire.MaxHold))
	for {
		changes, arrived, err := p.changesSince(m.Name, m.Cursor)
		if err != nil || changes.Cursor != m.Cursor || m.HoldMillis == 0 {
			return changes, err
		}
		select {
		case <-arrived:
		case <-time.After(watchCheck):
		case <-over:
			return changes, nil
		case <-ctx.Done():
			return changes, ctx.Err()
		}
	}
}

// changesSince returns the changes after a cursor, and a channel that the next one closes.
func (p *Partition) changesSince(queue string, cursor uint64) (changes jobwire.Changes, arrived <-chan struct{}, err error) {
	log, err := p.served.Ready()
	if err != nil {
		return changes, nil, err
	}
	st, q, err := (&jobSearch{part: p, log: log, queue: queue}).lockQueue()
	if err != nil {
		return changes, nil, err
	}
	defer p.unlockState()
	if q.changes == nil {
		q.changes, st.watched = &jobChanges{next: rand.Uint64()>>2 | 1<<62}, true
	}
	c := q.changes
	c.readAt, c.unread = st.now, false
	if c.arrived == nil {
		c.arrived = make(chan struct{})
	}
	behind := c.next - cursor
	changes = jobwire.Changes{Cursor: c.next, Missed: behind > uint64(len(c.list))}
	if !changes.Missed {
		changes.List = slices.Clone(c.list[len(c.list)-int(behind):])
	}
	return changes, c.arrived, nil
}
