package queue

import (
	"math/bits"

	"github.com/millrace-mq/millrace/protocol"
)

// A retrying message normally has a timer of its own. In a queue with many timers, retry delays end at rounded times,
// and messages of one block of MaxLease offsets that have the same lane, attempts and due time share one leasedRange.
// The number of ranges then grows with the range of the offsets, not with the number of messages.

const (
	// maxExactDelays is the number of retry timers at which new delays start to be rounded and shared.
	maxExactDelays = 10_000
	// maxShareSearch limits the leasedRanges that are examined to find one to share. The newest are examined first.
	maxShareSearch = 512
)

// sharesDelays reports whether the queue has so many retry timers that new delays are rounded and shared.
func (q *Queue) sharesDelays() bool { return q.delays != nil && len(*q.delays) >= maxExactDelays }

// delayEnd returns when a retry delay that begins now ends. With many timers, the time is rounded up by at most 1/32 of
// the delay, so that messages can share a timer.
func (q *Queue) delayEnd(now, delay int64) int64 {
	end := max(addSaturating(now, delay), 1)
	if q.sharesDelays() && delay >= 32 {
		step := int64(1) << (bits.Len64(uint64(delay/32)) - 1)
		end = addSaturating(end, (step-end%step)%step)
	}
	return end
}

// startBackoff starts the retry delay of messages that were leased. With Config.BackoffFreesKey, it also unlocks their
// keys.
func (q *Queue) startBackoff(s *protocol.Settled, p *piece) {
	q.startDelay(s, p)
	if q.tracker != nil && q.tracker.backoffFrees {
		q.unlock(p.base, p.end)
	}
}

// startDelay makes the detached messages of p wait for a retry until s.At. In a queue with many timers they join a
// matching leasedRange of their block, if there is one; otherwise they get a new leasedRange.
func (q *Queue) startDelay(s *protocol.Settled, p *piece) {
	n := p.end - p.base
	q.retrying += n
	// A block is an aligned range of MaxLease offsets. A shared leasedRange counts its gaps from the block's start, so that
	// any message of the block can join.
	origin := p.base
	if block := blockOf(p.base); q.sharesDelays() && p.end <= block+MaxLease {
		origin = block
		h := q.makeChunk(p.base).leasedRanges
		for i := 0; h != nil && i < maxShareSearch; h, i = h.next, i+1 {
			if h.kind == rangeRetrying && h.origin == block && h.due == int64(s.At) && h.attempts == s.Attempts && h.lane == p.lane {
				q.joinDelay(h, p.base, p.end)
				return
			}
		}
	}
	h := takeSpare(&q.spares().leasedRanges)
	*h = leasedRange{base: p.base, origin: origin, due: int64(s.At), attempts: s.Attempts, lane: p.lane, kind: rangeRetrying,
		records: uint16(n), left: uint16(n)}
	q.link(h)
	q.delays.add(&q.delays, h)
}

// blockOf is the first offset of the block of MaxLease offsets that contains offset. A block lies in one chunk.
func blockOf(offset uint64) uint64 { return offset &^ (MaxLease - 1) }

// joinDelay adds the messages [base, end) to the retry delay h, so that they share its timer. They lie in the same
// block of offsets as h. The range of h grows to include them, and any offsets between the old and the new messages are
// marked as gaps, which h does not contain.
func (q *Queue) joinDelay(h *leasedRange, base, end uint64) {
	q.markGap(h, end, h.base)
	q.markGap(h, h.end(), base)
	for i := base - h.origin; h.gaps != nil && i < end-h.origin; i++ {
		h.gaps[i/64] &^= 1 << (i % 64)
	}
	first, last := min(h.base, base), max(h.end(), end)
	h.base, h.records = first, uint16(last-first)
	h.left += uint16(end - base)
}

// endDueDelays makes the messages ready again whose retry delay has ended. It handles at most that many timers, to
// bound the work of one Tick. A timer's messages may form several ranges, and removing the last range frees the timer,
// so the loop counts them down in n.
func (q *Queue) endDueDelays(now int64, most int) {
	for ; most > 0 && q.delays.anyDue(now); most-- {
		h := (*q.delays)[0]
		for n := h.left; n > 0; {
			p := h.piece(h.nextRange(h.base, h.end()))
			n -= uint16(p.end - p.base)
			q.removeRange(h, p.base, p.end)
			q.requeue(p.lane, p.base, p.end, p.attempts)
		}
	}
}
