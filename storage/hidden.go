package storage

import "github.com/millrace-mq/millrace/storage/index"

// Readers of the stream never get the bytes of hidden records: SCHEDULE records, which hold
// messages that are not due, TXN records, which hold messages for other topics, and other control records of index.HiddenBytes and more. A stretch ends in
// front of one and begins behind it. M is a message, c a small control record, H a hidden one:
//
//	 block without the flag   flagged                no message in it         flagged
//	│M M c M M M M M M M M M│M M c M H c H H M c H│H c H H H c H H c H H│H c H M M M M M M│
//	 └───────── 1 ─────────┘ └─ 2 ─┘         └3┘                             └──── 4 ────┘
//
// 1 is found by the flags of the index alone, and nothing is read. For the others the headers of
// one block are walked. Between 3 and 4 the offset stands still, so that the index leads from one
// to the other, however much lies between. Small control records at the front of a stretch are
// left out with the hidden ones.

// visibleEnd tells how far a stretch at c can reach that holds no hidden record, as position and
// offset behind it; here and endOffset are how far c's segment can be read. When a hidden record
// lies at c it moves c instead; a stretch of no bytes then means that the place of c has to be
// looked at anew.
//
// Bounds: two lookups in the index, the flags of limit bytes, the headers of one block.
func (s *segment) visibleEnd(c *Cursor, here int64, endOffset uint64, limit int64) (int64, uint64, error) {
	want := here
	if limit < here-c.pos {
		want = c.pos + max(limit, 1)
	}
	e, end, ok, err := s.flagged(index.Hidden, c.pos, want)
	switch {
	case err != nil || !ok:
		return here, endOffset, err
	case e.Pos > c.pos:
		return e.Pos, e.Offset, nil
	}
	// Nothing but control records lies between c and the last entry with c's offset.
	last, at, err := s.floor(index.ByOffset, c.Offset)
	if err != nil {
		return 0, 0, err
	}
	if at >= 0 && last.Pos > c.pos {
		c.pos = min(last.Pos, here)
		return c.pos, c.Offset, nil
	}
	return s.skipHidden(c, min(end, here))
}

// skipHidden moves c over the control records at c and returns where the next hidden one lies
// behind them, or limit.
func (s *segment) skipHidden(c *Cursor, limit int64) (int64, uint64, error) {
	h := headerWalker{file: s.file, pos: c.pos, limit: limit, contiguous: !s.gaps, offset: c.Offset}
	defer h.release()
	pos, offset := c.pos, c.Offset
	for h.next() {
		if h.head.RecordCount() == 0 {
			if pos == c.pos {
				c.pos, c.Offset = h.end(), h.head.Offset()
				pos, offset = c.pos, c.Offset
				continue
			}
			flags, err := h.flags()
			if err != nil {
				return 0, 0, err
			}
			if flags&index.Hidden != 0 {
				break
			}
		}
		pos, offset = h.end(), h.head.Offset()+uint64(h.head.RecordCount())
	}
	return pos, offset, h.err
}
