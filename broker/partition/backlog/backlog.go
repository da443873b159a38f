// Package backlog applies max_backlog. A partition accepts a run while its backlog is below its share of the limit, whatever
// the size of the run. The check and the append happen under one lock, so the backlog exceeds the share by less than one
// run. emitted.go has the exception for handlers, and source.go and transactions.go have those for transactions.
package backlog

import (
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnindex"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Host is the partition of a Limiter.
type Host interface {
	Lock() Locked
}

// Locked is the partition's state while its lock is held.
type Locked interface {
	// MeasureQueues adds each queue, with its unsettled messages before end.
	MeasureQueues(end uint64, to *Readers)
	Standstill() *Standstill
	Unlock()
}

// Queue is a measurement of a queue.
type Queue struct {
	Name      string
	Unsettled uint64
	Unread    uint64 // those of Unsettled that its filter has not read yet
	Dying     uint64 // messages that wait for their dead letters
	AtKeyRate uint64 // messages that wait for the rate of their key
	Paused    bool
	HasRate   bool // it has a rate limit, which more workers cannot exceed
}

// blame says why the queue makes its partition full, and what helps.
func (q Queue) blame() (cause, remedy string) {
	if q.Unread > q.Unsettled/2 { // workers would not help
		cause = fmt.Sprintf("queue %s has %s that its filter has not examined yet", q.Name, display.Count(q.Unread, "message"))
		if jobs := q.Unsettled - q.Unread; jobs > 0 {
			cause += ", and " + display.Count(jobs, "unsettled message")
		}
		return cause, "publish more slowly"
	}
	cause = fmt.Sprintf("queue %s has %s", q.Name, display.Count(q.Unsettled, "unsettled message"))
	if q.Paused {
		return cause + " and is paused", "resume it"
	}
	if q.AtKeyRate > q.Unsettled/2 {
		return cause, "raise its key_rate, because more workers do not help"
	}
	if q.HasRate {
		return cause, "raise its rate or add workers"
	}
	return cause, "add workers"
}

// Limiter applies max_backlog to one partition. It is safe for concurrent use.
type Limiter struct {
	log      *partlog.Log
	appender *appender.Appender
	groups   *commits.Groups
	tracker  *txnindex.Tracker
	host     Host

	overflow overflow // guarded by the host's lock
	readers  Readers  // likewise; kept here so that a publish allocates nothing

	ignored atomic.Pointer[string]
}

// New returns the Limiter of a partition.
func New(log *partlog.Log, a *appender.Appender, g *commits.Groups, tr *txnindex.Tracker, host Host) *Limiter {
	return &Limiter{log: log, appender: a, groups: g, tracker: tr, host: host}
}

// loopAdvice is for a program that waits for room which only its own commit would make.
const loopAdvice = "a program that publishes to its own input must join its group and commit in the same transaction"

// Measure returns the partition's backlog, including messages that are not visible yet.
func (l *Limiter) Measure(st Locked) protocol.Backlog {
	b, _ := l.measure(st)
	return b
}

// measure returns the backlog of the slowest reader that counts, and also that reader if it is a queue. Without any
// reader, every retained message counts. Once the partition is not full, it forgets what handlers have added beyond the
// limit.
func (l *Limiter) measure(st Locked) (b protocol.Backlog, longest Queue) {
	end := l.log.Written().Offset
	switch r := l.measureReaders(st, end).counted(); {
	case !r.found:
		b.Largest = end - min(end, l.tracker.SkipAborted(l.log.Start()))
	case r.isGroup:
		b.Largest, b.Group = r.Unsettled, r.Name
	default:
		b.Largest, b.Subscription, longest = r.Unsettled, r.Name, r.Queue
	}
	b.Messages, b.Partition, b.Share = b.Largest, l.log.Number, l.log.Topic.Settings().BacklogShare()
	if b.Share > 0 && b.Largest >= b.Share {
		b.Full = 1
	} else {
		l.overflow = overflow{}
	}
	return b, longest
}

// Capped reports whether the topic limits its backlog.
func (l *Limiter) Capped() bool { return l.log.Topic.Settings().MaxBacklog > 0 }

// room returns how many more messages the partition accepts before it reaches its share of max_backlog. If it is
// already full, it returns 0 and the error for a publisher. That error names the queue, group or open transaction that
// is responsible, and says what helps.
func (l *Limiter) room(st Locked) (room uint64, refusal error) {
	b, longest := l.measure(st)
	switch {
	case b.Share == 0:
		return math.MaxUint64, nil
	case b.Full == 0:
		return b.Share - b.Largest, nil
	}
	topic := l.log.Topic.Name()
	cause, hint := blame(b, longest)
	forReaders := loopAdvice // the publisher may be the reader that it waits for
	if b.Subscription != "" {
		forReaders = activity.OwnTopicAdvice
	}
	if transaction, remedy, found := l.blameTransaction(b.Share); found {
		cause, hint = transaction, remedy
	}
	return 0, l.log.At(&protocol.Error{Code: protocol.Throttled, Setting: "max_backlog",
		Detail: fmt.Sprintf("the backlog of %s/%d is full: %s; max_backlog allows %d per partition", topic, l.log.Number, cause, b.Share),
		Hint:   "nothing was stored; retry later, " + hint + ", or raise max_backlog; " + forReaders})
}

// blame says which reader makes a partition full, and what helps. Both texts go into the refusal that publishers get.
func blame(b protocol.Backlog, longest Queue) (cause, remedy string) {
	switch {
	case b.Subscription != "":
		return longest.blame()
	case b.Group != "":
		return fmt.Sprintf("group %s has %s", b.Group, display.Count(b.Largest, "uncommitted message")), "delete the group if it is unused"
	}
	unread := display.Plural(b.Largest, "is retained and no queue or group consumes it", "are retained and no queue or group consumes them")
	return display.Count(b.Largest, "message") + " " + unread, "start a consumer"
}

// Check refuses new messages of publishers while the partition is full, and counts the refusal.
func (l *Limiter) Check(st Locked) error {
	if !l.Capped() {
		return nil
	}
	_, err := l.room(st)
	if err != nil {
		l.appender.Flow.BacklogRefusals.Add(1)
	}
	return err
}

// Admit applies max_backlog to the runs of a publish. It returns the leading entries, at least one, that can be
// appended together without passing the limit by more than the last of them. If the partition is full, it also returns
// the refusal for their new messages. A run that a handler has emitted to its own topic has a higher limit (see
// emitted.go), so it is then judged alone.
func (l *Limiter) Admit(st Locked, entries []storage.Entry) (judged []storage.Entry, refusal error) {
	room, refusal := l.room(st)
	first := &entries[0].Run
	if refusal != nil && first.Emitted {
		return entries[:1], l.admitEmitted(st, first.Records)
	}
	// The partition is full. Without sequence numbers, a later run could overtake a refused one, so all runs up to the
	// first emitted one are refused together.
	if refusal != nil && first.Flags&protocol.FlagProducer == 0 {
		if i := slices.IndexFunc(entries, func(e storage.Entry) bool { return e.Run.Emitted }); i >= 0 {
			entries = entries[:i]
		}
		return entries, refusal
	}
	// Take runs until they fill the room that is left. If the partition is full, only the first run is refused, because
	// its sequence number keeps later runs from overtaking it.
	n := 1
	for sum := entries[0].Run.Records; n < len(entries) && sum < room; n++ {
		sum += entries[n].Run.Records
	}
	return entries[:n], refusal
}
