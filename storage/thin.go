package storage

import (
	"context"

	"github.com/millrace-mq/millrace/protocol"
)

// thin is the compaction that removes records which the caller no longer needs (CompactOptions.Needed), instead of
// records with a superseded key. It goes from the oldest segment on, and stops at one that it cannot read. A record
// that ends another, such as a CANCEL, is thus never removed while that other record remains.
func (c *compaction) thin(ctx context.Context) error {
	if err := c.begin(); err != nil {
		return err
	}
	c.report.Rounds++
	filter := &neededFilter{compaction: c}
	for _, s := range c.list {
		if s.end.Index >= c.o.Pin {
			break
		}
		if err := c.filterSegment(ctx, s, filter); err != nil {
			if err = c.ignoreSegmentError(err); c.damaged {
				c.report.Damaged++
			}
			return err
		}
	}
	return nil
}

// hasUnmarkedGaps reports whether a thinning must rewrite s only to set Removed.Thinned. That is needed for a segment
// that release 0.10.0 has thinned, which did not store the field. Followers adopt the field only with a new version of
// the segment.
func (c *compaction) hasUnmarkedGaps(s input) bool {
	return c.o.Expires && s.hasMessages() && !s.hasAllMessages() && s.removed.Thinned == 0
}

// neededFilter is the frameFilter of thinning and pruning. It keeps what the caller's functions need.
type neededFilter struct {
	*compaction
	last uint64 // the index at which the segment ends
}

func (n *neededFilter) begin(s input) { n.last = s.end.Index }

// part drops a control record that is spent, and the messages that are not needed. The last frame of a segment must
// stay to mark its end, at least as a placeholder. With Prune, every message stays.
func (n *neededFilter) part(f protocol.Frame) (part protocol.Frame, changed bool) {
	isLast := f.Index() == n.last
	if f.Header().RecordCount() == 0 {
		switch {
		case !n.o.Spent(f), isLast && f.Opcode() == protocol.ControlNoop:
			return f, false
		case isLast:
			n.sparse = protocol.AppendPlace(n.sparse[:0], f)
			return n.sparse, true
		}
		return nil, true
	}
	if n.o.Prune {
		return f, false
	}
	if !isLast && !n.o.Needed(f.Span()) {
		return nil, true
	}
	if f.Prelude().Codec != 0 && !f.Compressed() { // only the application can separate its records
		return f, false
	}
	needed := func(r *protocol.Record) bool { return n.o.Needed(r.Offset, r.Offset+uint64(r.Span)) }
	sparse, _, err := protocol.AppendSparse(n.sparse[:0], f, needed)
	if err != nil || protocol.Frame(sparse).Live() == f.Live() {
		return f, false
	}
	n.sparse = sparse
	return sparse, true
}

// keepWhole has nothing to take back. A later thinning has more room.
func (*neededFilter) keepWhole() {}

// end returns how many tombstones of s stay, and how many count as removed. Pruning keeps every message, so the
// segment's count stays. Thinning does not go by keys, and tracks no tombstones.
func (n *neededFilter) end(s input, _ bool) (waiting, removed int64) {
	if n.o.Prune {
		return s.tombstones, 0
	}
	return 0, 0
}
