package kafka

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxBlocks = 128 // of a timeIndex
	minBlock  = 64  // offsets
)

// timeIndex summarizes the timestamps of a log from its start. One that is in Server.timeIndexes is immutable.
type timeIndex struct {
	blocks []timeBlock
	end    uint64 // the offset up to which the log was read
}

// timeBlock is a range of offsets. Its record with the highest timestamp may have been removed since it was read.
type timeBlock struct {
	from, to uint64
	highest  timedOffset
}

// byHighest sorts the highest timestamp first, and among equal ones the lowest offset.
func byHighest(a, b timedOffset) int {
	return cmp.Or(cmp.Compare(b.millis, a.millis), cmp.Compare(a.offset, b.offset))
}

func higher(a, b timedOffset) timedOffset {
	if byHighest(b, a) < 0 {
		return b
	}
	return a
}

// add extends the index with the next record of the log. The record joins the last block while that block is small in
// relation to the indexed range, and otherwise starts a new one. Blocks grow with the log and are merged when needed,
// so that there are at most maxBlocks.
func (x *timeIndex) add(r timedOffset) {
	x.end = uint64(r.offset) + 1
	if n := len(x.blocks); n > 0 {
		if last := &x.blocks[n-1]; x.end-last.from <= max(minBlock, (x.end-x.blocks[0].from)/maxBlocks) {
			last.to, last.highest = x.end, higher(last.highest, r)
			return
		}
	}
	if len(x.blocks) == maxBlocks {
		x.mergeSmallest()
	}
	x.blocks = append(x.blocks, timeBlock{uint64(r.offset), x.end, r})
}

// mergeSmallest merges the two adjacent blocks that span the fewest offsets.
func (x *timeIndex) mergeSmallest() {
	b, at := x.blocks, 0
	for i := range len(b) - 1 {
		if b[i+1].to-b[i].from < b[at+1].to-b[at].from {
			at = i
		}
	}
	x.blocks = slices.Replace(b, at, at+2, timeBlock{b[at].from, b[at+1].to, higher(b[at].highest, b[at+1].highest)})
}

// timeIndexOf returns a copy of a log's index, without the offsets before start.
func (s *Server) timeIndexOf(log logName, start uint64) timeIndex {
	known := cmp.Or(entry(&s.timeIndexes, log).Load(), &timeIndex{})
	x := timeIndex{end: max(known.end, start)}
	for _, b := range known.blocks {
		if b.to > start {
			x.blocks = append(x.blocks, timeBlock{max(b.from, start), b.to, b.highest})
		}
	}
	return x
}

// extendIndex reads the timestamps from the end of the index x up to the offset end, and adds them to x until visit
// returns false. It then publishes x for other searches if it reaches further than the shared index. That also happens
// after an error, so that a search that has timed out continues at the client's next attempt.
func (c *conn) extendIndex(ctx context.Context, log logName, x *timeIndex, end uint64, visit timeVisitor) error {
	next, err := c.broker.readTimes(ctx, log.partitionName, x.end, end, func(r timedOffset) bool {
		x.add(r)
		return visit(r)
	})
	x.end = max(x.end, next)
	shared := entry(&c.server.timeIndexes, log)
	if known := shared.Load(); known == nil || known.end < x.end {
		shared.CompareAndSwap(known, &timeIndex{slices.Clone(x.blocks), x.end})
	}
	return err
}

// searchIndexed returns the first record of the log whose timestamp is at least s.millis. Timestamps need not ascend,
// so it reads, in order, the indexed blocks whose highest timestamp is late enough. If those have no match, it reads on
// beyond the index and extends the index as it goes.
func (c *conn) searchIndexed(ctx context.Context, s timeSearch, at protocol.PartitionOffsets) (timedOffset, error) {
	x := c.server.timeIndexOf(s.logName, at.Start)
	// searched remembers how far this search has come, across requests. Even one block can take longer to read than a
	// request has.
	searched := entry(&c.server.searched, s)
	for _, b := range x.blocks {
		from := max(b.from, searched.Load())
		if b.highest.millis < s.millis || from >= b.to {
			continue
		}
		found, next, err := s.scan(ctx, c.broker, from, b.to)
		searched.Store(next)
		if err != nil || found != noOffset {
			return found, err
		}
	}
	found := noOffset
	err := c.extendIndex(ctx, s.logName, &x, at.End, func(r timedOffset) bool {
		if r.millis >= s.millis {
			found = r
		}
		return found == noOffset
	})
	return found, err
}

// highestTime returns the first record with the highest timestamp before at.End. It completes the index, and then
// verifies the best blocks against the log until no other block can do better. That is needed because an indexed record
// may have been removed since, or lie beyond at.End if another search has extended the index.
func (c *conn) highestTime(ctx context.Context, log logName, at protocol.PartitionOffsets) (timedOffset, error) {
	x := c.server.timeIndexOf(log, at.Start)
	if err := c.extendIndex(ctx, log, &x, at.End, func(timedOffset) bool { return true }); err != nil {
		return noOffset, err
	}
	best := noOffset
	visit := func(r timedOffset) bool {
		best = higher(best, r)
		return true
	}
	slices.SortFunc(x.blocks, func(a, b timeBlock) int { return byHighest(a.highest, b.highest) })
	for _, b := range x.blocks {
		if higher(best, b.highest) == best {
			break
		}
		from := max(b.from, uint64(b.highest.offset))
		_, err := c.broker.readTimes(ctx, log.partitionName, from, min(from+1, at.End), visit)
		if err == nil && best != b.highest { // that record was removed, or lies beyond the end
			_, err = c.broker.readTimes(ctx, log.partitionName, b.from, min(b.to, at.End), visit)
		}
		if err != nil {
			return noOffset, err
		}
	}
	return best, nil
}

// entry returns the value of a key, which begins as the zero value.
func entry[K comparable, V any](t *native.Table[K, V], key K) *V {
	return t.Get(key, func(*V, uint32) {})
}
