package protocol

import "fmt"

// Slicer extracts ranges of records from one stored frame. Each range becomes a frame with the original's time,
// index, term and prelude, and the offset of its own first record.
//
//	frame   header | prelude | r0 r1 r2 r3 r4 r5 r6 r7 | tail
//	                              └─ 2, 3 ─┘
//	slice   header | prelude | r2 r3 r4 | tail
//
// Ownership: it aliases the frame.
type Slicer struct {
	frame   Frame
	prelude Prelude
	rest    []byte // records from at on
	at      uint32
}

// NewSlicer returns a slicer of f, which CheckStored must have accepted. ok is false for frames that cannot be
// sliced: control records, frames with a codec, and layouts other than plain.
func NewSlicer(f Frame) (s Slicer, ok bool) {
	p := f.Prelude()
	if p.Opcode != 0 || p.Codec != 0 || p.Layout != LayoutPlain || f.Header().KeySize() != 0 {
		return Slicer{}, false
	}
	return Slicer{frame: f, prelude: p, rest: f.Body()}, true
}

// AppendTo appends to dst a frame with n records of the slicer's frame, starting at record first. Ranges must be
// requested in ascending order and must not overlap.
//
// Bounds: the result is no longer than the frame. Errors: BadFrame if the records are malformed; dst is then
// unchanged.
func (s *Slicer) AppendTo(dst []byte, first, n uint32) ([]byte, error) {
	h := s.frame.Header()
	if n == 0 || first < s.at || uint64(first)+uint64(n) > uint64(h.RecordCount()) {
		panic(fmt.Sprintf("protocol: slice of %d records from %d, in a frame of %d, after record %d", n, first, h.RecordCount(), s.at))
	}
	if !s.skip(first - s.at) {
		return dst, s.malformed()
	}
	records := s.rest
	if !s.skip(n) {
		return dst, s.malformed()
	}
	p := s.prelude
	// The slice keeps the sequence numbers, offsets and log position that its records have in the frame.
	p.SkipRecords(first)
	start := len(dst)
	dst = appendFrame(dst, p, nil, records[:len(records)-len(s.rest)], n)
	stamp := Stamp{Timestamp: h.Timestamp(), Offset: h.Offset() + uint64(first), Index: s.frame.Index(), Term: s.frame.Term(),
		Flags: s.frame.StampFlags(), SettledLag: s.frame.SettledLag()}
	stamp.Apply(Frame(dst[start:]))
	return dst, nil
}

// SkipRecords turns p into the prelude of the part of its frame that follows the first n records.
func (p *Prelude) SkipRecords(n uint32) {
	// Without a producer ID, FirstSequence counts no records, and any value but 0 addresses the frame to one queue.
	if p.ProducerID != 0 {
		p.FirstSequence += n
	}
}

// skip moves over n records; false when the bytes do not hold them.
func (s *Slicer) skip(n uint32) bool {
	for range n {
		_, _, _, size, ok := splitRecord(s.rest)
		if !ok {
			return false
		}
		s.rest = s.rest[size:]
	}
	s.at += n
	return true
}

func (s *Slicer) malformed() error {
	return &Error{Code: BadFrame, Detail: fmt.Sprintf("records of the frame at offset %d", s.frame.Header().Offset())}
}
