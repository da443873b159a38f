package partition

import (
	"errors"
	"math"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file counts messages. That differs from counting offsets where transactions were aborted, or where compaction or a
// repair left gaps. Only gaps make it read the disk.

// lastBudget is how many bytes of frames are read to resolve protocol.Last. Beyond it, gaps count as messages.
const lastBudget = 256 << 20

// counter counts the messages that the readers of a Stretch get.
type counter struct {
	Stretch
	frames *storage.FrameReader
	start  uint64 // the log has no frames before it
	gaps   uint64 // no message is missing from this offset on
	budget int64  // bytes that may still be read
}

// newCounter returns a counter, whose frames the caller closes.
func (s Stretch) newCounter(log *storage.Log, budget int64) *counter {
	c := &counter{Stretch: s, frames: log.FrameReader(), start: log.Start(), gaps: log.Gaps(), budget: budget}
	if _, archived := log.Archived(); s.history && archived > 0 { // the archive has the segments as they were written
		c.gaps = 0
	}
	return c
}

// counted is the number of messages in a range, and the offset of the first.
type counted struct{ messages, first uint64 }

func (t *counted) add(base, end uint64) {
	if t.messages == 0 {
		t.first = base
	}
	t.messages += end - base
}

// count counts the messages in [from, to). It may stop once it has found more than limit.
func (c *counter) count(from, to, limit uint64) (t counted, err error) {
	for from < to && t.messages <= limit && err == nil {
		aborted := noRange
		if !c.uncommitted {
			aborted = c.p.producers.tracker.nextAborted(from)
		}
		end := min(to, aborted.Base)
		switch {
		case aborted.Base <= from:
			end = aborted.End
		case from >= c.gaps || c.budget <= 0:
			t.add(from, end)
		case from < c.start:
			end = min(end, c.start)
			t.add(from, end)
		default:
			end, err = c.countFrame(&t, from, end)
		}
		from = end
	}
	return t, err
}

// countFrame adds the messages in [from, to) of the frame at from, and returns where to continue.
func (c *counter) countFrame(t *counted, from, to uint64) (next uint64, err error) {
	f, err := c.frames.Offset(from)
	if gap, ok := errors.AsType[*storage.GapError](err); ok {
		return gap.Next, nil
	}
	if damage, ok := errors.AsType[*storage.CorruptError](err); ok { // it counts, so that the reader is told of it
		next = min(to, max(damage.To, from+1))
		t.add(from, next)
		return next, nil
	}
	if outside, ok := errors.AsType[*storage.RangeError](err); ok { // retention has removed it meanwhile
		c.start = max(outside.Start, from+1)
		return from, nil
	}
	if err != nil {
		return 0, err
	}
	c.budget -= int64(len(f))
	_, end := f.Span()
	next = min(to, end)
	if f.Live() == f.Header().RecordCount() {
		t.add(from, next)
		return next, nil
	}
	records := protocol.Records(f)
	for records.Next() {
		if offset := records.Record.Offset; from <= offset && offset < next {
			t.add(offset, offset+1)
		}
	}
	return next, records.Err()
}

// last returns the offset of the nth message before end, or start if there are fewer.
//
// A log can only be read forward, so it counts in ranges that move back from the end. It doubles their width while they
// have too few messages, and halves it when one has too many.
func (s Stretch) last(n, start, end uint64) (uint64, error) {
	if end < start || n > end-start {
		return start, nil
	}
	log, err := s.p.ready()
	if err != nil {
		return 0, err
	}
	c := s.newCounter(log, lastBudget)
	defer c.frames.Close()
	for width := n; n > 0 && end > start; {
		width = min(width, end-start)
		found, err := c.count(end-width, end, n)
		switch {
		case err != nil:
			return 0, s.p.at(err)
		case found.messages == n:
			return found.first, nil
		case found.messages > n:
			width = max(n, width/2)
		default:
			n -= found.messages
			end -= width
			width *= 2
		}
	}
	return end, nil
}

// CountMessages returns the number of messages in the partition, without the aborted ones. It reads all of the log that
// has gaps.
func CountMessages(p *Partition) (uint64, error) {
	log, err := p.ready()
	if err != nil {
		return 0, err
	}
	c := p.Stretch(false).newCounter(log, math.MaxInt64)
	defer c.frames.Close()
	found, err := c.count(p.Start(), p.Visible().Offset, math.MaxUint64)
	return found.messages, err
}

// CountAborted returns how many of the offsets [from, to) the partition knows to be aborted.
func CountAborted(p *Partition, from, to uint64) (n uint64) {
	from = max(from, p.Start()) // the ranges before the start are joined
	for from < to {
		r := p.producers.tracker.nextAborted(from)
		if r.Base >= to {
			break
		}
		n += min(r.End, to) - max(r.Base, from)
		from = r.End
	}
	return n
}
