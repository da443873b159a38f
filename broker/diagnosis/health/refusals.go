package health

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol"
)

// This file remembers, for the diagnosis of each queue, the last request of its workers that was refused.
//
// A request can be refused by the HTTP API, by the node that receives it, or by its partition's leader. Each of them
// notes it in the table of its own node, and the monitor copies entries between nodes. The table counts nothing, so
// noting a refusal twice does no harm.

const (
	maxEntries = 1000
	maxTopics  = 4                     // of a request whose error is quoted
	lifetime   = 15 * time.Minute      // slow or snoozed jobs are refused only now and then
	reportFor  = 3 * activity.Interval // outlasts a lost report
)

// QueueKey identifies a queue on all nodes and for good, even if its name is used again.
type QueueKey struct {
	Topic      uint64
	Generation uint32
}

// RefusalReport is an entry as it travels between nodes.
type RefusalReport struct {
	Queue   QueueKey
	Refusal activity.Refusal
}

// key gives dead letters an entry of their own, because the broker writes them whether or not there are workers.
type key struct {
	QueueKey
	letter bool
}

// entry has steady times in place of the refusal's ages.
type entry struct {
	refusal     activity.Refusal
	first, last int64
	reportUntil int64 // 0 if only other nodes have noted it
}

// at returns the stored refusal, with the ages of its first and last occurrence as of now.
func (e *entry) at(now int64) activity.Refusal {
	r := e.refusal
	r.Ago = time.Duration(now - e.last)
	r.FirstAgo = time.Duration(now - e.first)
	return r
}

// Refusals is safe for concurrent use.
//
// Bounds: maxEntries, each with one quoted error and maxTopics names.
type Refusals struct {
	now func() int64 // steady time

	mu      sync.Mutex
	entries map[key]*entry
}

// NewRefusals returns an empty table.
func NewRefusals(steady func() int64) *Refusals {
	return &Refusals{now: steady, entries: map[key]*entry{}}
}

// isRefusal reports whether an error code means that something stands in a worker's way, and so belongs in the queue's
// diagnosis. The errors that a worker gets in a failover, or because it no longer holds the job, do not.
func isRefusal(code protocol.Code) bool {
	switch code {
	case protocol.NotLeader, protocol.UnknownOutcome, protocol.ShuttingDown, protocol.UnknownHandle, protocol.Unauthenticated,
		protocol.LeaseLost, protocol.Fenced, protocol.OutOfSequence:
		return false
	}
	return true
}

// Note records that the operation of on behalf of the queue q was refused, for the queue's diagnosis, and has Sweep
// report it to other nodes for a while. topics are all topics that the error's text may describe. The text is kept only
// together with a short, valid list of them, so that it can be hidden from readers who may not see those topics.
func (t *Refusals) Note(q QueueKey, of activity.Operation, why *protocol.Error, topics ...string) {
	if !isRefusal(why.Code) {
		return
	}
	r := activity.Refusal{Of: of, Code: why.Code, Setting: activity.SettingOf(why)}
	topics = slices.Compact(slices.Sorted(slices.Values(topics)))
	invalid := func(topic string) bool { return protocol.ValidTopic(topic) != nil }
	if len(topics) > 0 && len(topics) <= maxTopics && !slices.ContainsFunc(topics, invalid) {
		r.Detail = activity.QuoteRefusal(why.Text())
		r.Topics = slices.Clone(topics) // without the capacity of the repeated ones
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	if e := t.put(q, r, now); e != nil {
		e.reportUntil = now + int64(reportFor)
	}
}

// Merge adds the reports of another node.
func (t *Refusals) Merge(reports []RefusalReport) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range reports {
		t.put(r.Queue, r.Refusal, t.now())
	}
}

// put merges the refusal r into the queue's entry, which keeps the time of the first refusal and the details of the
// latest. It returns the entry, or nil if the table has no room for a new one. mu is held.
func (t *Refusals) put(q QueueKey, r activity.Refusal, now int64) *entry {
	k := key{q, r.Of == activity.OfDeadLetter}
	first, last := now-int64(r.FirstAgo), now-int64(r.Ago)
	e := t.entries[k]
	if e == nil {
		if len(t.entries) == maxEntries {
			return nil
		}
		e = &entry{first: first, last: last}
		t.entries[k] = e
	}
	e.first = min(e.first, first)
	if last < e.last { // another node has reported an older refusal
		return e
	}
	// The HTTP API notes what the server has just noted, but without the text.
	sameCause := r.Code == e.refusal.Code && r.Setting == e.refusal.Setting
	if r.Detail == "" && sameCause && last-e.last < int64(time.Second) {
		r.Detail, r.Topics = e.refusal.Detail, e.refusal.Topics
	}
	e.refusal, e.last = r, last
	return e
}

// Last returns the last refusal of a queue's workers, and that of its dead letters. Either may be nil.
func (t *Refusals) Last(q QueueKey) (worker, letter *activity.Refusal) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.entries[key{q, false}]; e != nil {
		worker = new(e.at(t.now()))
	}
	if e := t.entries[key{q, true}]; e != nil {
		letter = new(e.at(t.now()))
	}
	return worker, letter
}

// Sweep forgets old refusals, and does so sooner if the table is full. It returns the queues whose workers still have a
// refusal, and the refusals that this node has itself noted recently, which the monitor passes to other nodes.
func (t *Refusals) Sweep() (queues []QueueKey, recent []RefusalReport) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now, keep := t.now(), lifetime
	if len(t.entries) == maxEntries { // make room for the queues that are refused now
		keep = activity.Window
	}
	maps.DeleteFunc(t.entries, func(_ key, e *entry) bool { return now-e.last > int64(keep) })
	for k, e := range t.entries {
		if !k.letter {
			queues = append(queues, k.QueueKey)
		}
		if now < e.reportUntil {
			recent = append(recent, RefusalReport{k.QueueKey, e.at(now)})
		}
	}
	return queues, recent
}
