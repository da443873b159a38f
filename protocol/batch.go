package protocol

import (
	"encoding/binary"
	"fmt"
)

// Batch builds one DATA frame of messages. The zero value is ready to use, and Reset keeps the memory.
//
// Ownership: one goroutine at a time. Add copies its arguments.
type Batch struct {
	Prelude Prelude // set before the first Add; the fields that Flags announces are written

	buf   []byte
	count uint32
	lead  int // bytes of buf before the frame: Unnumber moved its start
}

// Reset empties the batch and keeps its memory and prelude.
func (b *Batch) Reset() { b.buf, b.count, b.lead = b.buf[:0], 0, 0 }

// Len is the number of records.
func (b *Batch) Len() int { return int(b.count) }

// Size is the current length of the frame in bytes.
func (b *Batch) Size() int {
	if b.count == 0 {
		return HeaderSize + preludeSize(b.Prelude.Flags) + TailSize
	}
	return len(b.buf) - b.lead + TailSize
}

// Cap is the capacity of the batch's buffer in bytes.
func (b *Batch) Cap() int { return cap(b.buf) }

// Grow makes room for n more bytes of records.
func (b *Batch) Grow(n int) {
	if need := max(len(b.buf), HeaderSize+preludeSize(b.Prelude.Flags)) + n + TailSize; cap(b.buf) < need {
		b.buf = append(make([]byte, 0, need), b.buf...)
	}
}

// RecordSize is the number of bytes that a record adds to a frame.
func RecordSize(key, value []byte, headers Headers) int {
	return recordPrefix + len(key) + len(headers) + len(value)
}

// Add appends a record. A nil key means no key, and a nil value is a tombstone.
//
// Errors: TooLarge (key, headers, record count or frame size); BadFrame for headers that Headers.Append did not
// build. The batch is then unchanged.
func (b *Batch) Add(key, value []byte, headers Headers) error {
	at := len(b.buf)
	end := at + recordPrefix + len(key) + len(value)
	// The fast path below serves a later record without headers that fits in the buffer.
	if b.count == 0 || b.count == MaxRecords || len(headers) > 0 || len(key) > MaxKey || uint(end) > uint(min(cap(b.buf), MaxDataFrame-TailSize)) {
		return b.addChecked(key, value, headers)
	}
	b.buf = b.buf[:end]
	b.count++
	record := b.buf[at:]
	binary.BigEndian.PutUint64(record, recordLengths(key, value, nil))
	if len(key) > 0 {
		copy(record[recordPrefix:], key)
	}
	copy(record[recordPrefix+len(key):], value)
	return nil
}

// addChecked is the slow path of Add, for a record that is the first, has headers, needs more memory or may exceed a
// limit.
func (b *Batch) addChecked(key, value []byte, headers Headers) error {
	switch {
	case len(key) > MaxKey:
		return &Error{Code: TooLarge, Detail: "key", Actual: uint64(len(key)), Limit: MaxKey, Setting: "key"}
	case len(headers) > MaxHeaders:
		return &Error{Code: TooLarge, Detail: "headers", Actual: uint64(len(headers)), Limit: MaxHeaders, Setting: "headers"}
	case !headers.valid():
		return &Error{Code: BadFrame, Detail: fmt.Sprintf("malformed headers (%d bytes)", len(headers))}
	case b.count == MaxRecords:
		return &Error{Code: TooLarge, Detail: "records of one frame", Actual: MaxRecords + 1, Limit: MaxRecords, Setting: "records_per_frame"}
	case b.Size()+RecordSize(key, value, headers) > MaxDataFrame:
		return &Error{Code: TooLarge, Detail: "DATA frame", Actual: uint64(b.Size() + RecordSize(key, value, headers)), Limit: MaxDataFrame, Setting: "data_frame"}
	}
	if b.count == 0 {
		var h Header
		b.buf = b.Prelude.AppendTo(append(b.buf[:0], h[:]...))
	}
	b.buf = appendRecord(b.buf, key, value, headers)
	b.count++
	return nil
}

// Seal finishes the frame and returns it. It panics on an empty batch.
//
// Ownership: the frame is the batch's memory, valid until Reset or Add.
func (b *Batch) Seal() Frame {
	f := b.Unsealed()
	f.Seal()
	return f
}

// Unsealed is Seal without the checksum, for a frame that is about to be compressed. Frame.Seal adds the checksum.
func (b *Batch) Unsealed() Frame {
	if b.count == 0 {
		panic("protocol: Seal of an empty batch")
	}
	if len(b.buf)+TailSize > cap(b.buf) { // room for the tail is kept, so the next Seal finds it
		b.buf = append(make([]byte, 0, len(b.buf)+TailSize), b.buf...)
	}
	return enclose(b.buf[b.lead:], 0, b.count)
}

// Number sets the producer ID, the epoch and the first sequence number, with which the broker detects a duplicate
// batch. The prelude must have FlagProducer. If the batch already has records, its encoded prelude is rewritten in
// place. Call Number before Seal. It may be called again, unless Unnumber was called.
func (b *Batch) Number(id uint64, epoch uint16, first uint32) {
	p := &b.Prelude
	p.ProducerID, p.ProducerEpoch, p.FirstSequence = id, epoch, first
	if b.count > 0 {
		p.AppendTo(b.buf[:HeaderSize])
	}
}

// SealUnnumbered is Unnumber followed by Seal.
func (b *Batch) SealUnnumbered() Frame {
	b.Unnumber()
	return b.Seal()
}

// Unnumber is for a batch that was built with room for the producer fields (FlagProducer), but is to be sent without
// them. It removes those fields by moving the short header forward over them, so that the records need not be copied.
func (b *Batch) Unnumber() {
	if b.Prelude.Flags&FlagProducer != 0 && b.lead == 0 && b.count > 0 {
		b.lead = preludeSize(FlagProducer) - PreludeSize
		copy(b.buf[b.lead:], b.buf[:HeaderSize+PreludeSize]) // the start moves up to what follows the fields
		b.buf[b.lead+HeaderSize+1] &^= FlagProducer
	}
}

// finish completes a DATA frame with enclose, and stores the checksum.
func finish(buf []byte, keySize int, count uint32) Frame {
	f := enclose(buf, keySize, count)
	f.Seal()
	return f
}

// enclose makes a DATA frame of buf, which holds room for the header, a frame key of keySize bytes and the payload. It
// appends an empty tail, and writes the header with the sizes and the record count.
func enclose(buf []byte, keySize int, count uint32) Frame {
	var tail [TailSize]byte
	f := Frame(append(buf, tail[:]...))
	h := f.Header()
	h.reset(MagicData)
	h.SetSizes(uint32(keySize), uint32(len(f)-HeaderSize-keySize))
	h.SetRecordCount(count)
	return f
}

// AppendOpaque appends an opaque frame to dst: a client-defined body under a frame key, covering count offsets.
//
// Errors: TooLarge if the frame would exceed MaxDataFrame, the key MaxKey or count MaxRecords; BadFrame if count is
// 0 or exceeds the bytes of key and body (1 is always allowed). A reader of the log would refuse such frames.
func AppendOpaque(dst []byte, key, body []byte, count uint32) ([]byte, error) {
	return appendOpaque(dst, Prelude{Layout: LayoutOpaque}, key, body, count)
}

// appendOpaque is AppendOpaque with a given prelude.
func appendOpaque(dst []byte, p Prelude, key, body []byte, count uint32) ([]byte, error) {
	if len(key) > MaxKey {
		return dst, &Error{Code: TooLarge, Detail: "key", Actual: uint64(len(key)), Limit: MaxKey, Setting: "key"}
	}
	if n := HeaderSize + len(key) + preludeSize(p.Flags) + len(body) + TailSize; n > MaxDataFrame {
		return dst, &Error{Code: TooLarge, Detail: "DATA frame", Actual: uint64(n), Limit: MaxDataFrame, Setting: "data_frame"}
	}
	if err := checkCount("opaque frame", count, uint64(len(key)+len(body))); err != nil {
		return dst, err
	}
	if count == 0 {
		return dst, &Error{Code: BadFrame, Detail: "message frame of 0 records"}
	}
	return appendFrame(dst, p, key, body, count), nil
}

// appendFrame appends one frame to dst.
func appendFrame(dst []byte, p Prelude, key, body []byte, count uint32) []byte {
	start := len(dst)
	var h Header
	dst = append(dst, h[:]...)
	dst = append(dst, key...)
	dst = p.AppendTo(dst)
	dst = append(dst, body...)
	f := finish(dst[start:], len(key), count)
	return append(dst[:start], f...)
}

// Span returns the offsets that a stored frame covers: [base, base+count).
func (f Frame) Span() (base, end uint64) {
	h := f.Header()
	return h.Offset(), h.Offset() + uint64(h.RecordCount())
}

// String describes the frame for logs and errors.
func (f Frame) String() string {
	base, end := f.Span()
	return fmt.Sprintf("frame index %d term %d offsets [%d, %d) %d bytes", f.Index(), f.Term(), base, end, len(f))
}
