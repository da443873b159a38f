package cronstate

import (
	"cmp"
	"container/heap"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// fireBatch bounds the schedules that one call of Due handles.
const fireBatch = 256

// byDue is a heap of all entries, with the one that fires next at the top. It implements heap.Interface.
type byDue []*entry

func (h byDue) Len() int { return len(h) }

func (h byDue) Less(i, j int) bool {
	if a, b := h[i].due(), h[j].due(); a != b {
		return a < b
	}
	return oldestFirst(h[i], h[j]) < 0
}

func (h byDue) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].position, h[j].position = i, j
}

func (h *byDue) Push(x any) {
	e := x.(*entry)
	e.position = len(*h)
	*h = append(*h, e)
}

func (h *byDue) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return e
}

func oldestFirst(a, b *entry) int {
	if a.next != b.next {
		return cmp.Compare(a.next, b.next)
	}
	return strings.Compare(a.Spec.Name, b.Spec.Name)
}

// due returns when the schedule fires next, or is retried after its owner was refused. It is Never while the schedule
// is paused, or while its previous occurrence is still being published.
func (e *entry) due() int64 {
	if e.Paused || e.pending != nil {
		return Never
	}
	return max(e.next, e.retry)
}

// Next is when Due has something to return, or Never.
func (t *Table) Next() int64 {
	if len(t.byDue) == 0 {
		return Never
	}
	return t.byDue[0].due()
}

// dueEntries returns the schedule with a name if it is due. With the empty name it returns up to fireBatch of those that
// are due, oldest first.
func (t *Table) dueEntries(now int64, name string) (due []*entry) {
	if name != "" {
		if e := t.byName.get(name); e != nil && e.due() <= now {
			return []*entry{e}
		}
		return nil
	}
	for t.Next() <= now && len(due) < fireBatch {
		due = append(due, heap.Pop(&t.byDue).(*entry))
	}
	for _, e := range due { // they stay due until their records are applied
		heap.Push(&t.byDue, e)
	}
	slices.SortFunc(due, oldestFirst)
	return due
}

// Due returns a record for each schedule that is due, oldest first and for a bounded number of schedules; with a name,
// only for that schedule. An occurrence that is to be published gets a ticket and a partition. The caller appends the
// records and applies them in order. Each occurrence is charged to the quota of the schedule's owner, and is postponed
// if that fails or the schema refuses its value; refused is the first such error.
func (t *Table) Due(now int64, routing Routing, name string) (list []cronwire.FireRecord, refused error) {
	// Tickets follow the clock, so that they still rise after a repair has removed records.
	ticket, skipped := max(t.ticket, cronwire.TicketBit|uint64(now/int64(time.Microsecond))), uint64(0)
	for _, e := range t.dueEntries(now, name) {
		if t.awaitsValidation(e) { // it stays due
			continue
		}
		if err := t.violation(e); err != nil {
			e.postpone(now)
			t.changed(e)
			refused = cmp.Or(refused, err)
			continue
		}
		if err := t.chargeOwner(e, now); err != nil {
			refused = cmp.Or(refused, err)
			continue
		}
		r, publish := e.choose(now)
		if publish {
			ticket++
			r.Ticket, r.Partition = ticket, e.partition(routing)
		}
		list, skipped = append(list, r), skipped+r.Skipped
		if skipped >= countLimit {
			break
		}
	}
	return list, refused
}

// choose decides which occurrence of a due schedule fires, and whether it is published. An occurrence that is late by
// at most Grace simply fires. Otherwise occurrences were missed, and the schedule's policy applies: MissedAll catches
// up with the last MaxCatchUp of them. The other policies prefer an occurrence that is still on time, and else take the
// last missed one, which MissedSkip does not publish. r.Skipped counts the occurrences that are left out.
func (e *entry) choose(now int64) (r cronwire.FireRecord, publish bool) {
	r = cronwire.FireRecord{Name: e.Spec.Name, Time: uint64(e.next)}
	s, after, missedUntil := e.schedule, int64(e.After), now-int64(Grace)
	if e.next >= missedUntil {
		return r, true
	}
	missedUntil-- // the ranges below include their end, and an occurrence exactly Grace ago is on time
	// keep is how many of the missed occurrences are considered, and timely is the first one that is not missed.
	keep, timely := 1, s.Next(missedUntil)
	switch {
	case e.Spec.Missed == cronwire.MissedAll:
		keep = MaxCatchUp
	case timely <= now:
		r.Time, r.Skipped = uint64(timely), uint64(s.count(after, missedUntil))
		return r, true
	}
	first := s.latest(after, missedUntil, keep)[0]
	r.Time, r.Skipped = uint64(first), uint64(s.count(after, first-1))
	if e.Spec.Missed == cronwire.MissedSkip {
		r.Skipped++
		return r, false
	}
	return r, true
}
