package protocol

// sparsePrefix is the length of the relOffset that precedes a sparse record, in bytes.
const sparsePrefix = 4

// AppendSparse appends to dst the stored frame f after key compaction: the records that keep accepts, each preceded
// by its offset relative to the frame's.
//
//	plain   header | prelude | r0 r1 r2 r3 | tail        recordCount 4
//	sparse  header | prelude | 1 r1 | 3 r3 | tail        recordCount 4: the span stays
//
// The offset, span, time, index, term and prelude fields are unchanged, so the frame keeps its position in the log
// and its effect on the state that is rebuilt from the log. n is the number of remaining records; a frame without
// any is a valid placeholder. An opaque frame is one record under the frame's key. It has no sparse form, so keep
// must reject it.
//
// Ownership: keep is called once for each record, in order; the record aliases f.
// Bounds: before compression, the result is at most 4 bytes per record longer than f. The remainder of a Compressed
// frame is compressed again.
// Errors: BadFrame for malformed records; TooLarge if the result would exceed MaxDataFrame; Unsupported for control
// records, frames with an application's codec, and an opaque frame that keep accepts. dst is unchanged then.
func AppendSparse(dst []byte, f Frame, keep func(*Record) bool) (out []byte, n int, err error) {
	if f.Compressed() {
		return appendSparseCompressed(dst, f, keep)
	}
	p := f.Prelude()
	if p.Opcode != 0 || p.Codec != 0 {
		return dst, 0, &Error{Code: Unsupported, Detail: "sparse form of a control record or of a frame with a codec"}
	}
	// Write an empty header, which is filled in at the end, and the prelude.
	start := len(dst)
	var head Header
	dst = append(dst, head[:]...)
	sparse := p
	sparse.Layout = LayoutSparse
	dst = sparse.AppendTo(dst)
	prefix := 0
	// The records of a frame that was compacted before already have an offset in front, which is not copied twice.
	if p.Layout == LayoutSparse {
		prefix = sparsePrefix
	}
	base := f.Header().Offset()
	it := Records(f)
	for {
		// before keeps the unread bytes, so that the record can be copied as it is stored.
		before := it.b
		if !it.Next() {
			break
		}
		if !keep(&it.Record) {
			continue
		}
		if p.Layout == LayoutOpaque {
			return dst[:start], 0, &Error{Code: Unsupported, Detail: "sparse form of an opaque frame that is kept"}
		}
		dst = appendU32(dst, uint32(it.Record.Offset-base))
		dst = append(dst, before[prefix:len(before)-len(it.b)]...)
		n++
	}
	if err := it.Err(); err != nil {
		return dst[:start], 0, err
	}
	if size := len(dst) - start + TailSize; size > MaxDataFrame {
		return dst[:start], 0, &Error{Code: TooLarge, Detail: "sparse DATA frame", Actual: uint64(size), Limit: MaxDataFrame, Setting: "data_frame"}
	}
	out = append(dst[:start], finish(dst[start:], 0, f.Header().RecordCount())...)
	restamp(Frame(out[start:]), f)
	return out, n, nil
}

// AppendPlace appends to dst a placeholder for the stored control record f: a NOOP with its offset, time, index and
// term.
func AppendPlace(dst []byte, f Frame) []byte {
	out := AppendControl(dst, ControlNoop, nil, nil)
	restamp(Frame(out[len(dst):]), f)
	return out
}

// restamp copies the place in the log (time, offset, index, term and the broker's flags) from the frame of to the frame
// to, and updates the checksum. A frame that was rewritten, for example by compaction, can then replace the original.
func restamp(to, of Frame) {
	h := of.Header()
	stamp := Stamp{Timestamp: h.Timestamp(), Offset: h.Offset(), Index: of.Index(), Term: of.Term(), Flags: of.StampFlags(), SettledLag: of.SettledLag()}
	stamp.Apply(to)
}

// Sparse reports whether f is a data frame that compaction has rewritten, whether or not it is compressed.
func (f Frame) Sparse() bool {
	p := f.Prelude()
	sparse := p.Layout == LayoutSparse && p.Codec == 0 || p.Layout.decompressed() == LayoutSparse
	return sparse && p.Opcode == 0
}

// Live is the number of records in the stored frame f: its recordCount, or the number that compaction left.
func (f Frame) Live() uint32 {
	if !f.Sparse() {
		return f.Header().RecordCount()
	}
	n := uint32(0)
	for it := Records(f); it.Next(); {
		n++
	}
	return n
}
