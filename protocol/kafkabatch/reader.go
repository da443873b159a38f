package kafkabatch

import (
	"encoding/binary"
	"fmt"
	"sync"
)

// Record is one record of a batch. Its slices are valid until the reader is closed.
//
//	length | attributes i8 | timestampDelta | offsetDelta | key | value | count | count × ( name | value )
//
// Numbers are zigzag varints. A byte string follows its length, which is -1 for null.
type Record struct {
	Millis     int64
	Key, Value []byte // nil = null
	Headers    Headers
}

// Headers are the verified headers of a record.
type Headers []byte

// Next returns the first header and the others. h must not be empty. A null value is nil.
func (h Headers) Next() (name, value []byte, rest Headers) {
	f := fields{b: h}
	name = f.bytes()
	value = f.bytes()
	return name, value, f.b
}

// Reader walks the records of a batch without allocating:
//
//	r := batch.Read(limit)
//	defer r.Close()
//	for r.Next() { use(&r.Record) }
//	if err := r.Err(); err != nil { … }
type Reader struct {
	Record Record // valid after Next returned true

	rest         fields
	firstMillis  int64
	index, count uint32
	scratch      *[]byte // nil without compression
	err          error
}

// scratches hold the decompressed records of one batch each, and only while it is read.
var scratches = sync.Pool{New: func() any { return new([]byte) }}

// Read verifies the header of b, and decompresses its records if they take at most limit bytes.
//
// Bounds: limit bytes of memory, and a time in proportion to len(b) + limit.
func (b Batch) Read(limit int) (r Reader) {
	if r.err = b.CheckHeader(); r.err != nil {
		return r
	}
	r.rest.b, r.count = b[RecordsAt:], b.Count()
	r.firstMillis = int64(binary.BigEndian.Uint64(b[firstTimeAt:]))
	if b.Codec() == None {
		return r
	}
	r.scratch = scratches.Get().(*[]byte)
	if r.rest.b, r.err = Expand(*r.scratch, b.Codec(), b[RecordsAt:], limit); r.err == nil {
		*r.scratch = r.rest.b
	}
	return r
}

// Close returns the memory of the records.
func (r *Reader) Close() {
	if r.scratch != nil {
		scratches.Put(r.scratch)
		r.scratch = nil
	}
}

// Err returns why Next stopped early: ErrTooLarge, or what is wrong with the batch.
func (r *Reader) Err() error { return r.err }

// Next moves to the next record, and returns false at the end or after an error.
func (r *Reader) Next() bool {
	if r.err != nil {
		return false
	}
	if r.index == r.count {
		if len(r.rest.b) > 0 {
			r.err = fmt.Errorf("it has more than the %d records that it counts", r.count)
		}
		return false
	}
	if !r.readRecord(r.rest.bytes()) {
		r.err = fmt.Errorf("record %d is malformed", r.index)
		return false
	}
	r.index++
	return true
}

// readRecord parses one record, without its length prefix, into r.Record. It returns false if the record is malformed
// or its offset delta is not its index in the batch.
func (r *Reader) readRecord(record []byte) bool {
	if len(record) == 0 {
		return false
	}
	f := fields{b: record[1:]} // no attribute is in use
	r.Record.Millis = r.firstMillis + f.varint(binary.MaxVarintLen64)
	delta := f.varint(binary.MaxVarintLen32)
	r.Record.Key = f.bytes()
	r.Record.Value = f.bytes()
	headers := f.varint(binary.MaxVarintLen32)
	r.Record.Headers = f.b
	for ; headers > 0 && !f.bad; headers-- {
		if name := f.bytes(); name == nil {
			return false
		}
		f.bytes()
	}
	return !f.bad && len(f.b) == 0 && headers == 0 && delta == int64(r.index)
}

// fields reads the fields of a record. After an error it is empty.
type fields struct {
	b   []byte
	bad bool
}

// varint reads a number of at most width bytes.
func (f *fields) varint(width int) int64 {
	v, n := binary.Varint(f.b)
	if n <= 0 || n > width {
		*f = fields{bad: true}
		return 0
	}
	f.b = f.b[n:]
	return v
}

// bytes reads a byte string, and returns nil for null and after an error.
func (f *fields) bytes() []byte {
	n := f.varint(binary.MaxVarintLen32)
	if n == -1 {
		return nil
	}
	if f.bad || n < 0 || n > int64(len(f.b)) {
		*f = fields{bad: true}
		return nil
	}
	value := f.b[:n:n]
	f.b = f.b[n:]
	return value
}
