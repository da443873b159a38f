package partition

import (
	"cmp"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/broker/partition/letters"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// A dead-letter topic can refuse letters indefinitely, so a rewind does not wait for the letters of dying jobs. A dying
// job is replayed if a dead job in its place would be. The other dying jobs become dying again when the new state
// machine takes them, and then get their letters.
//
// A replayed job also becomes dying again if it is about to leave the queue without having run. If the state machine
// decides that end, as for an expiry, it makes the job dying itself. If a FILTER record or a withdrawal ends the job,
// applying that record does it.

// death is a range of messages that was dying when a replay began.
type death struct {
	first queue.Dying
	end   uint64
	since int64 // letters.LetterSource.Since when they died
	kept  bool  // they are not replayed
}

// part returns the messages [base, end) of d.
func (d death) part(base, end uint64) death {
	d.first.Offset, d.end = base, end
	return d
}

// deaths is ascending, and its ranges do not overlap.
type deaths []death

// firstAfter returns the index of the first range that ends after an offset.
func (list deaths) firstAfter(offset uint64) int {
	return sort.Search(len(list), func(i int) bool { return list[i].end > offset })
}

func (list deaths) contains(offset uint64) bool {
	i := list.firstAfter(offset)
	return i < len(list) && list[i].first.Offset <= offset
}

// find returns the range that has the dying message m, if m died before the replay began. It returns nil if m has died
// during the replay.
func (list deaths) find(m queue.Dying) *death {
	i := list.firstAfter(m.Offset)
	if i == len(list) || list[i].first.Offset > m.Offset {
		return nil
	}
	d := &list[i]
	if diedAnew := !d.kept && m.LastDelivery != d.first.LastDelivery; diedAnew {
		return nil
	}
	return d
}

// splitAt makes a range begin at offset if one contains it, and returns the index of the first range from there on.
func (list *deaths) splitAt(offset uint64) int {
	i := list.firstAfter(offset)
	if i == len(*list) || (*list)[i].first.Offset >= offset {
		return i
	}
	d := (*list)[i]
	*list = slices.Replace(*list, i, i+1, d.part(d.first.Offset, offset), d.part(offset, d.end))
	return i + 1
}

// keep marks the messages of [base, end) that were waiting for their dead letters as not replayed, so that they go on
// waiting after the rewind. Ranges that cross base or end are split first.
func (list *deaths) keep(base, end uint64) {
	if base >= end {
		return
	}
	first := list.splitAt(base)
	last := list.splitAt(end)
	for i := first; i < last; i++ {
		(*list)[i].kept = true
	}
}

// separate shortens a batch of messages that are about to get dead letters, so that all of them died between the same
// two rewinds, and labels the batch with that period. A letter is recognized by its period. Without this, a letter that
// was written but not confirmed before a rewind would not be found, and would be written twice.
func (list deaths) separate(b *letters.Batch) {
	if len(list) == 0 || len(b.Dying) == 0 {
		return
	}
	present := b.Source.Since
	sinceOf := func(m queue.Dying) int64 {
		if d := list.find(m); d != nil {
			return d.since
		}
		return present
	}
	b.Source.Since = sinceOf(b.Dying[0])
	other := slices.IndexFunc(b.Dying, func(m queue.Dying) bool { return sinceOf(m) != b.Source.Since })
	if other >= 0 {
		b.Dying = b.Dying[:other]
	}
	b.Exceptional = other >= 0 || b.Source.Since != present
}

// collectDeaths lists the messages that are still owed a dead letter, just before a rewind to the offset from replaces
// the state machine, which would forget them. They are the messages that are dying now, and those left from an earlier
// rewind. The ones before from are marked as not replayed.
func (q *queueState) collectDeaths(from uint64) (list deaths) {
	w := &q.rewinds
	for first, end := range q.machine.DyingRanges() {
		d := death{first: first, end: end, since: w.letters}
		if earlier := w.deaths.find(first); earlier != nil {
			d.since = earlier.since
		}
		list = append(list, d)
	}
	list.sort()
	list.keep(0, from)
	list = append(list, q.waitingDeaths()...)
	list.sort()
	unreached := w.deaths.splitAt(q.machine.End()) // not reached yet by the previous replay, whose filter is behind
	return append(list, w.deaths[unreached:]...)
}

func (list deaths) sort() {
	slices.SortFunc(list, func(a, b death) int { return cmp.Compare(a.first.Offset, b.first.Offset) })
}

// waitingDeaths returns the dying messages that an earlier rewind has made ready again before they got their letters,
// and that have not ended since.
func (q *queueState) waitingDeaths() (list deaths) {
	for _, d := range q.rewinds.deaths {
		for base, end := range q.machine.UnsettledRanges(d.first.Offset, d.end) {
			list = append(list, d.part(base, end))
		}
	}
	return slices.DeleteFunc(list, func(d death) bool { return q.machine.State(d.first.Offset) == protocol.StateDead })
}

// oweLetters tells a new or restored state machine which messages are owed a dead letter from before the rewind.
func (q *queueState) oweLetters() {
	for _, d := range q.rewinds.deaths {
		q.machine.OweLetters(d.first, d.end)
	}
}

// resumeKeptDeaths makes those messages of [base, end) dying again that were dying before the rewind and are not
// replayed. It is called when the rewound queue has taken them.
func (q *queueState) resumeKeptDeaths(base, end uint64) {
	q.resumeDeathsIf(base, end, func(d death) bool { return d.kept })
}

// resumeDeaths is called before the waiting messages of [base, end) are taken out of the queue. Those that are still
// owed a dead letter from before a rewind become dying again instead, so that they get it.
func (q *queueState) resumeDeaths(base, end uint64) {
	q.resumeDeathsIf(base, end, func(death) bool { return true })
}

// resumeDeathsIf makes messages of [base, end) dying again, and requests their letters. It covers the ranges of deaths
// for which applies returns true.
func (q *queueState) resumeDeathsIf(base, end uint64, applies func(death) bool) {
	list := q.rewinds.deaths
	for _, d := range list[list.firstAfter(base):] {
		if d.first.Offset >= end {
			return
		}
		if applies(d) {
			d = d.part(max(d.first.Offset, base), min(d.end, end))
			q.machine.ResumeDying(d.first, d.end)
			q.part.rt.DeadLetters.Request(q.part.letterSender)
		}
	}
}

// forgetDeaths drops the record of messages that were dying at a rewind, once the rewound queue has taken and settled
// them. They are then owed no dead letter, and checkpoints need not hold them.
func (q *queueState) forgetDeaths() {
	w := &q.rewinds
	w.deaths = slices.DeleteFunc(w.deaths, func(d death) bool {
		unsettled, _ := q.machine.Unsettled(d.first.Offset, d.end)
		return d.end <= q.machine.End() && unsettled == 0
	})
	if len(w.deaths) == 0 {
		w.deaths = nil
	}
}
