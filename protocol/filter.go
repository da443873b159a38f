package protocol

// FilterRecord is the body of a FILTER record: a subscription's filter has examined a range of messages.
//
//	generation u32 | base u64 | records u32 | passed str
type FilterRecord struct {
	Generation uint32
	Base       uint64
	Records    uint32

	// Passed has one bit for each message, from the lowest bit of the first byte on. It is 0 if the message was filtered.
	// Zero bytes at the end may be omitted.
	Passed string
}

// End is the offset after the last one.
func (m *FilterRecord) End() uint64 { return m.Base + uint64(m.Records) }

// Filtered reports whether the record keeps the message at an offset out of its subscription.
func (m *FilterRecord) Filtered(offset uint64) bool {
	if offset < m.Base || offset >= m.End() {
		return false
	}
	bit := offset - m.Base
	return bit/8 >= uint64(len(m.Passed)) || m.Passed[bit/8]&(1<<(bit%8)) == 0
}

// AppendTo appends the body to dst.
func (m *FilterRecord) AppendTo(dst []byte) []byte {
	dst = appendU32(dst, m.Generation)
	dst = appendU64(dst, m.Base)
	dst = appendU32(dst, m.Records)
	return appendString(dst, m.Passed)
}

// Decode reads the body from src.
func (m *FilterRecord) Decode(src []byte) error {
	c := cursor{b: src}
	*m = FilterRecord{Generation: c.u32(), Base: c.u64(), Records: c.u32(), Passed: c.str()}
	return c.done("FILTER record")
}
