package monitor

import (
	"math"
	"time"
	"unsafe"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
)

// historyBytes bounds the points of all queues on a node. It holds a whole hour of 12,000 queues that change at every
// step. Beyond it, histories keep the length that they have.
const historyBytes = 24 << 20

// slot is a time in units of activity.Step since 1970.
type slot int64

func slotOf(t time.Time) slot { return slot(t.UnixNano() / int64(activity.Step)) }

func (s slot) time() time.Time { return time.Unix(0, int64(s)*int64(activity.Step)).UTC() }

// compact is a non-negative float32 with 8 bits of mantissa. Integers up to 512 are exact.
type compact uint16

// compactOf rounds v to the nearest compact, by dropping the sign and the low 15 bits of its float32. Histories store
// these to save memory.
func compactOf(v float64) compact { return compact((math.Float32bits(float32(v)) + 1<<14) >> 15) }

func (c compact) value() float64 { return float64(math.Float32frombits(uint32(c) << 15)) }

// whole is the Share of all partitions of a topic.
const whole = 1 << 15

// point is a queue in the partitions that one node led at one time.
type point struct {
	Ready, Leased, Retrying, Published, Acked, Failed compact
	Share                                             uint16 // of the topic's partitions; 0 = no sample
}

// point returns the point for a queue's history. partitions is the topic's total, of which the point records this
// node's share. The share is rounded up, so that those of all nodes add up to at least whole.
func (q *queueSum) point(partitions int) point {
	return point{compactOf(float64(q.Counts.Ready)), compactOf(float64(q.Counts.Leased)), compactOf(float64(q.Counts.Retrying)),
		compactOf(q.Rates.Published), compactOf(q.Rates.Acked), compactOf(q.Rates.Failed), uint16((q.partitions*whole + partitions - 1) / partitions)}
}

// pointRun is a point that repeats, so that an idle queue needs only one.
type pointRun struct {
	point
	Slots uint16
}

// history is the points of one queue, the oldest first.
type history struct {
	Runs []pointRun
	Last slot
}

// histories are those of the queues that this node has led within the last hour.
type histories struct {
	byID  map[health.QueueKey]*history
	bytes int // of the runs
}

const runBytes = int(unsafe.Sizeof(pointRun{}))

// add appends a queue's point for the slot at. Slots that were missed are recorded as a gap, and a second point for the
// same slot is ignored.
func (all *histories) add(id health.QueueKey, at slot, p point) {
	h := all.byID[id]
	if h == nil {
		if all.byID == nil {
			all.byID = make(map[health.QueueKey]*history)
		}
		h = new(history)
		all.byID[id] = h
	}
	switch missed := at - h.Last - 1; {
	// The slot already has a point.
	case missed == -1:
		return
	case missed < 0 || missed >= slot(activity.Points): // the clock was set back, or the past is too old
		h.Runs = h.Runs[:0]
	case missed > 0:
		all.extend(h, pointRun{Slots: uint16(missed)})
	}
	all.extend(h, pointRun{p, 1})
	h.Last = at
}

// extend appends r to a history, and drops what is older than an hour. Equal points share one run. When all histories
// together have used up their memory, the history loses its oldest run instead of growing.
func (all *histories) extend(h *history, r pointRun) {
	// Drop the oldest slots, so that the history is no longer than an hour once r is added.
	excess := int(r.Slots) - activity.Points
	for _, old := range h.Runs {
		excess += int(old.Slots)
	}
	for excess > 0 {
		n := min(excess, int(h.Runs[0].Slots))
		if h.Runs[0].Slots -= uint16(n); h.Runs[0].Slots == 0 {
			h.dropOldest()
		}
		excess -= n
	}
	n := len(h.Runs)
	if n > 0 && h.Runs[n-1].point == r.point {
		h.Runs[n-1].Slots += r.Slots
		return
	}
	// If the slice is full, double its capacity, or make room by dropping the oldest run if memory does not allow that.
	if more := max(n, 1); n == cap(h.Runs) && n > 0 && all.bytes+more*runBytes > historyBytes {
		h.dropOldest()
	} else if n == cap(h.Runs) {
		h.Runs, all.bytes = append(make([]pointRun, 0, n+more), h.Runs...), all.bytes+more*runBytes
	}
	h.Runs = append(h.Runs, r)
}

func (h *history) dropOldest() { h.Runs = h.Runs[:copy(h.Runs, h.Runs[1:])] }

// prune removes the histories of deleted queues, and those that ended over an hour ago.
func (all *histories) prune(now slot, exists func(health.QueueKey) bool) {
	for id, h := range all.byID {
		if h.Last != now && (now-h.Last >= slot(activity.Points) || !exists(id)) {
			all.bytes -= cap(h.Runs) * runBytes
			delete(all.byID, id)
		}
	}
}

// join adds up the histories that several nodes have of one queue, for the hour up to now. Each node has recorded the
// partitions that it led. A point is marked as partial if they do not add up to the whole queue.
func join(list []history, now slot) []activity.QueuePoint {
	var sums [activity.Points]struct {
		activity.QueuePoint
		share int
	}
	first := now - slot(activity.Points) + 1
	for _, h := range list {
		at := h.Last
		for i := len(h.Runs) - 1; i >= 0; i-- {
			r := &h.Runs[i]
			for range r.Slots {
				if at >= first && at <= now {
					s := &sums[at-first]
					s.Ready, s.Leased, s.Retrying = s.Ready+r.Ready.value(), s.Leased+r.Leased.value(), s.Retrying+r.Retrying.value()
					s.Published, s.Acked, s.Failed = s.Published+r.Published.value(), s.Acked+r.Acked.value(), s.Failed+r.Failed.value()
					s.share += int(r.Share)
				}
				at--
			}
		}
	}
	points := []activity.QueuePoint{}
	for i, s := range sums {
		if s.share > 0 {
			s.Time, s.Partial = (first + slot(i)).time(), s.share < whole
			s.Published, s.Acked, s.Failed = activity.Round(s.Published), activity.Round(s.Acked), activity.Round(s.Failed)
			points = append(points, s.QueuePoint)
		}
	}
	return points
}
