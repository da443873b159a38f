package partition

import (
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/internal/base/plural"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
)

// A partition accepts a run while its backlog is below its share of max_backlog, whatever the size of the run. The
// check and the append happen under state.mu, so the backlog exceeds the share by less than one run.
// backlog_txn.go has the exceptions for producers' transactions.

// loopAdvice is for a program that waits for room which only its own commit would make.
const loopAdvice = "a program that publishes to its own input must join its group and commit in the same transaction"

// backlog measures the partition's backlog, including messages that are not visible yet. state.mu is held.
func (p *Partition) backlog() (b protocol.Backlog) {
	end, start, readers := p.served.Written().Offset, p.Start(), false
	for _, q := range p.state.queues {
		q.extend(p.Visible().Offset)
		c := q.machine.Counts()
		n := c.Ready + c.Leased + c.Retrying + end - min(end, q.machine.End())
		if !readers || n > b.Largest || n == b.Largest && q.spec.Name < b.Subscription {
			b.Largest, b.Subscription = n, q.spec.Name
		}
		readers = true
	}
	for _, e := range p.groups.Entries() {
		if committed := e.State().Committed; committed != offset.None {
			if n := end - min(end, p.tracker.SkipAborted(max(committed, start))); !readers || n > b.Largest {
				b.Largest, b.Subscription, b.Group = n, "", e.Group()
			}
			readers = true
		}
	}
	if !readers {
		b.Largest = end - min(end, p.tracker.SkipAborted(start))
	}
	b.Messages, b.Partition, b.Share = b.Largest, p.number, p.topic.Settings().BacklogShare()
	if b.Share > 0 && b.Largest >= b.Share {
		b.Full = 1
	}
	return b
}

// Backlog measures the partition's backlog. It calls wait instead of blocking on state.mu, unless wait is nil. ok is
// false if the partition is not served here, or wait gave up.
func (p *Partition) Backlog(wait func() bool) (b protocol.Backlog, ok bool) {
	if p.Unavailable() != nil {
		return b, false
	}
	st := &p.state
	if wait == nil {
		st.mu.Lock()
	}
	for wait != nil && !st.mu.TryLock() {
		if !wait() {
			return b, false
		}
	}
	defer p.unlockState()
	return p.backlog(), true
}

// capped reports whether the topic limits its backlog.
func (p *Partition) capped() bool { return p.topic.Settings().MaxBacklog > 0 }

// backlogRoom returns how many more messages make the partition full. If it is full, it returns 0 and the refusal for
// a publisher. state.mu is held.
func (p *Partition) backlogRoom() (room uint64, refusal error) {
	b := p.backlog()
	switch {
	case b.Share == 0:
		return math.MaxUint64, nil
	case b.Full == 0:
		return b.Share - b.Largest, nil
	}
	topic := p.topic.Name()
	cause, hint := fmt.Sprintf("%s %s", plural.Count(b.Largest, "message"),
		plural.Choose(b.Largest, "is retained and no queue or group consumes it", "are retained and no queue or group consumes them")), "start a consumer"
	forReaders := loopAdvice // the publisher may be the reader that it waits for
	switch {
	case b.Subscription != "":
		cause, hint = fmt.Sprintf("queue %s has %s", b.Subscription, plural.Count(b.Largest, "unsettled message")), "add workers"
		forReaders = activity.OwnTopicAdvice
		for _, q := range p.state.queues {
			if q.spec.Name == b.Subscription && q.spec.Settings.Paused() {
				cause, hint = cause+" and is paused", "resume it"
			}
		}
	case b.Group != "":
		cause, hint = fmt.Sprintf("group %s has %s", b.Group, plural.Count(b.Largest, "uncommitted message")), "delete the group if it is unused"
	}
	if transaction, remedy, found := p.blameTransaction(b.Share); found {
		cause, hint = transaction, remedy
	}
	return 0, p.served.At(&protocol.Error{Code: protocol.Throttled, Setting: "max_backlog",
		Detail: fmt.Sprintf("the backlog of %s/%d is full: %s; max_backlog allows %d per partition", topic, p.number, cause, b.Share),
		Hint:   "nothing was stored; retry later, " + hint + ", or raise max_backlog; " + forReaders})
}

// backlogFull refuses new messages of publishers while the partition is full, and counts the refusal. state.mu is held.
func (p *Partition) backlogFull() error {
	if !p.capped() {
		return nil
	}
	_, err := p.backlogRoom()
	if err != nil {
		p.appender.Flow.BacklogRefusals.Add(1)
	}
	return err
}

// admit returns the first entries, at least one, that can be appended together without passing the limit by more than
// the last of them. If the partition is full, it also returns the refusal for their new messages. state.mu is held.
func (p *Partition) admit(entries []storage.Entry) (admitted []storage.Entry, refusal error) {
	room, refusal := p.backlogRoom()
	if refusal != nil && entries[0].Run.Flags&protocol.FlagProducer == 0 {
		return entries, refusal // no sequence number would keep a later run from overtaking it
	}
	n := 1
	for sum := entries[0].Run.Records; n < len(entries) && sum < room; n++ {
		sum += entries[n].Run.Records
	}
	return entries[:n], refusal
}

// expireBacklog records the expiries in the queues of a full partition. Without consumers nothing else would, and
// expired messages would keep it full.
func (p *Partition) expireBacklog() {
	if !p.capped() {
		return
	}
	if b, _ := p.Backlog(nil); b.Full > 0 {
		for _, q := range p.state.list() {
			p.QueueInfo(q.generation, map[uint64]int{})
		}
	}
}
