package server

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file serves protocol.SubscribeSlices. A reader of short pages subscribes again for each, and would otherwise be
// sent the same large frame many times.

// maxStreamSlice bounds a slice in bytes, because it is copied to the send buffer.
const maxStreamSlice = 256 << 10

// maySlice reports whether a section that begins at the offset base, and ends at the cursor, is worth slicing. Only a
// single frame exceeds the limit with which it was read. Without gaps, it has a record for each of its offsets.
func (s *subscription) maySlice(section *storage.Section, base uint64, limit int64) bool {
	isLarge := section.Size > limit && section.Size <= maxSliced
	isDense := !section.Gaps() && !s.gaps
	return s.slices && isLarge && isDense && s.cursor.Offset-base > 1 && !s.view.differs()
}

// queueSlice queues about credit bytes of the frame in section, which start has led to. It moves the cursor back there
// if a part of the frame remains. It returns false if the frame must be sent whole.
//
// Errors: those of Section.Excerpt.
func (c *conn) queueSlice(s *subscription, section *storage.Section, start storage.Cursor, credit int64) (bool, error) {
	buf := c.server.buffers.TakeOut(2 * int(section.Size))
	if buf == nil {
		return false, nil
	}
	defer c.server.buffers.GiveOut(buf)
	// A slice gets only half of its bound, since records differ in size.
	wanted := uint64(min(credit, maxStreamSlice/2))
	from, end := max(s.unsliced, start.Offset), s.cursor.Offset
	to := min(from+wanted*(end-start.Offset)/uint64(section.Size)+1, end, s.stop)
	excerpt, err := section.Excerpt(from, to, buf[:section.Size:section.Size])
	if err != nil {
		return false, err
	}
	slicer, ok := protocol.NewSlicer(excerpt)
	if !ok {
		return false, nil
	}
	// The records of a compressed frame are larger than its stored size suggests.
	h := excerpt.Header()
	to = min(to, from+wanted*uint64(h.RecordCount())/uint64(len(excerpt.Body()))+1)
	slice, err := slicer.AppendTo(buf[section.Size:section.Size], uint32(from-h.Offset()), uint32(to-from))
	if err != nil || len(slice) > maxStreamSlice {
		return false, nil // the client reports malformed records
	}
	s.unsliced = to
	if to < end {
		s.cursor = start
	}
	var flags protocol.DeliverFlags
	watermark := s.watermark()
	if to >= watermark {
		flags |= protocol.DeliverEnd
	}
	if to >= s.stop {
		flags |= protocol.DeliverDone
	}
	c.countSending(s, from, to, int64(len(slice)))
	c.server.counts.delivers.Add(1)
	c.server.counts.slices.Add(1)
	c.queueRun(s, flags, watermark, slice)
	return true, nil
}
