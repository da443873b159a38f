package broker

import (
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
)

// Knows reports whether a group has committed in, or owned, any partition of the topic. Such a group lags in
// every partition: where it has no position, by all the records that are kept.
func (t *Topic) Knows(group string) bool {
	return slices.ContainsFunc(t.Partitions(), func(p *Partition) bool { return p.Groups().Knows(group) })
}

// Groups returns the sorted names of the groups that the topic knows on this node.
func (t *Topic) Groups() []string {
	known := make(map[string]bool)
	for _, p := range t.Partitions() {
		for _, e := range p.Groups().Entries() {
			if !known[e.Group()] && p.Groups().Knows(e.Group()) {
				known[e.Group()] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(known))
}

// WithoutAborted takes the aborted messages out of a lag in the partition. The result is still an upper bound, because
// only reading would find the compacted messages, and those that are meant for a queue.
func (p *Partition) WithoutAborted(l commits.Lag) commits.Lag {
	l.Records -= p.Tracker().CountAborted(l.End-l.Records, l.End)
	if l.Records == 0 && l.Millis != protocol.LagUnknownMillis {
		l.Millis = 0
	}
	return l
}

// EachGroup calls f for each group that the topic knows, with its lag in all partitions that can be read and
// the append time of its oldest uncommitted record, ns since 1970; 0 where there is none or it cannot be read.
func (t *Topic) EachGroup(f func(group string, lag uint64, since int64)) {
	parts := t.Partitions()
	type total struct {
		records uint64
		since   int64
	}
	totals := make(map[string]*total)
	for _, group := range t.Groups() {
		totals[group] = new(total)
	}
	if len(totals) == 0 {
		return
	}
	// Add up each group's lag over the partitions.
	now := t.broker.Now()
	// Groups often share a position, so known caches the lag from each position of the current partition.
	known := make(map[uint64]commits.Lag)
	for _, p := range parts {
		log := p.Log()
		if p.PartLog().Unavailable() != nil {
			continue
		}
		clear(known)
		for group, sum := range totals {
			// Without a commit in this partition, or with one that retention has passed, the lag counts from the log's
			// start.
			from := p.PartLog().StreamStart()
			if committed, ok := p.Groups().Committed(group); ok {
				from = max(from, committed)
			}
			l, ok := known[from]
			if !ok {
				l = p.WithoutAborted(commits.LagOf(log, from, now))
				known[from] = l
			}
			sum.records += l.Records
			if since := commits.LagSince(l, now); since != 0 && (sum.since == 0 || since < sum.since) {
				sum.since = since
			}
		}
	}
	for group, sum := range totals {
		f(group, sum.records, sum.since)
	}
}
