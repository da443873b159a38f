package flow

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Range is the offsets [Base, End).
type Range struct{ Base, End uint64 }

// Ranges is ascending offsets.
type Ranges []Range

// Add returns the list with r appended, whose offsets must be above all others. A range that directly follows the last
// one extends it.
func (list Ranges) Add(r Range) Ranges {
	if last := len(list) - 1; last >= 0 && list[last].End == r.Base {
		list[last].End = r.End
		return list
	}
	return append(list, r)
}

// Count is the number of offsets.
func (list Ranges) Count() (n uint64) {
	for _, r := range list {
		n += r.End - r.Base
	}
	return n
}

// Page returns up to limit offsets, after skipping some.
func (list Ranges) Page(skip uint64, limit int) (offsets []uint64) {
	for _, r := range list {
		skipped := min(skip, r.End-r.Base)
		skip -= skipped
		for offset := r.Base + skipped; offset < r.End && len(offsets) < limit; offset++ {
			offsets = append(offsets, offset)
		}
	}
	return offsets
}

// Layout is where a batch is in its partition. The parts have more than one range only if a crash interrupted their append.
type Layout struct {
	Parent uint64 // the job that returned the batch
	Parts  Ranges
}

// String returns the value of HeaderBatch, such as "17 20+256 300+44".
func (l Layout) String() string {
	text := strconv.AppendUint(nil, l.Parent, 10)
	for _, r := range l.Parts {
		text = fmt.Appendf(text, " %d+%d", r.Base, r.End-r.Base)
	}
	return string(text)
}

// ParseLayout parses what Layout.String has written. Any producer can write that header, so it refuses ranges that are
// out of order or lie before the parent, and more than MaxSteps parts.
func ParseLayout(text string) (l Layout, ok bool) {
	words := strings.Split(text, " ")
	parent, err := strconv.ParseUint(words[0], 10, 63)
	if err != nil {
		return l, false
	}
	l.Parent = parent
	end := parent
	for _, word := range words[1:] {
		baseText, countText, _ := strings.Cut(word, "+")
		base, baseErr := strconv.ParseUint(baseText, 10, 63)
		count, countErr := strconv.ParseUint(countText, 10, 16)
		if baseErr != nil || countErr != nil || base < end {
			return l, false
		}
		end = base + count
		l.Parts = append(l.Parts, Range{base, end})
	}
	return l, l.Parts.Count() <= MaxSteps
}

// LayoutOf returns the layout in a callback's headers.
func LayoutOf(headers protocol.Headers) (Layout, bool) {
	text, has := headers.Get(HeaderBatch)
	if !has {
		return Layout{}, false
	}
	return ParseLayout(string(text))
}

// CallbackHeaderRoom is what a callback must leave of protocol.MaxHeaders, for the headers that the broker adds.
const CallbackHeaderRoom = 8 << 10

// AppendCallback appends the frame that the broker stores when the parts of a batch have ended. It has the message of
// callback, with headers that say how many parts there were and where they are (l). The frame is addressed to the queue
// of that generation, so that other queues skip it.
func AppendCallback(dst []byte, callback protocol.Frame, to Recipient, l Layout) ([]byte, error) {
	records := protocol.Records(callback)
	if !records.Next() {
		return dst, Refusal("the callback of the batch at offset %d cannot be read", l.Parent)
	}
	r := &records.Record
	headers, err := append(protocol.Headers(nil), r.Headers...).Append(HeaderParts, strconv.AppendUint(nil, l.Parts.Count(), 10))
	if err == nil {
		headers, err = headers.Append(HeaderBatch, []byte(l.String()))
	}
	if err != nil {
		return dst, err
	}
	batch := protocol.Batch{Prelude: callback.Prelude()}
	batch.Prelude.Flags &^= protocol.FlagProducer // or a target would count it as a frame of a transaction
	to.Mark(&batch.Prelude)
	if err := batch.Add(r.Key, r.Value, headers); err != nil {
		return dst, err
	}
	return append(dst, batch.Seal()...), nil
}

// CallbackIn reports whether f is a callback that the broker has stored for the queue of a generation, and returns the
// layout of its batch. A client's frame with the same headers does not count.
func CallbackIn(f protocol.Frame, generation uint32) (Layout, bool) {
	prelude := f.Prelude()
	addressee, addressed := prelude.RedrivenTo()
	fromClient := prelude.Flags&protocol.FlagProducer != 0
	if prelude.Opcode != protocol.ControlNone || !addressed || addressee != generation || fromClient || f.Header().RecordCount() != 1 {
		return Layout{}, false
	}
	records := protocol.Records(f)
	if !records.Next() {
		return Layout{}, false
	}
	return LayoutOf(records.Record.Headers)
}

// Cancellation is the body of a BATCH_CANCEL record. From metadata level 6, the parent of its layout may also be a dead
// step, or the parent of a closed batch that has some.
//
//	generation u32 | layout str | reason str
type Cancellation struct {
	Generation uint32
	Layout     Layout
	Reason     string // as for a cancelled job
}

// AppendTo appends the body to dst.
func (m *Cancellation) AppendTo(dst []byte) []byte {
	return protocol.AppendStr(protocol.AppendStr(txn.AppendU32(dst, m.Generation), m.Layout.String()), m.Reason)
}

// Decode reads the body from src.
func (m *Cancellation) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	m.Generation = f.U32()
	layout, ok := ParseLayout(f.Str())
	m.Layout, m.Reason = layout, f.Str()
	if !ok {
		return Refusal("BATCH_CANCEL record without a valid layout")
	}
	return f.Done("BATCH_CANCEL record")
}

const (
	// ResultPage is how many bytes of a result one response holds.
	ResultPage = 60_000
	// ResultChunk is how many a RESULT record holds. A scan of the log skips each record with one read, and reading
	// a page verifies its whole record.
	ResultChunk = 4 * ResultPage
)

// ResultRecords returns the RESULT records for the job at an offset.
//
//	offset u64 | part of the result
func ResultRecords(offset uint64, result string) (run protocol.Run) {
	for at := 0; at < len(result); at += ResultChunk {
		start := len(run.Bytes)
		b := protocol.AppendControl(run.Bytes, protocol.ControlResult, nil, txn.AppendU64(nil, offset))
		b = append(b[:len(b)-protocol.TailSize], result[at:min(at+ResultChunk, len(result))]...)
		run.Bytes = append(b, make([]byte, protocol.TailSize)...)
		f := protocol.Frame(run.Bytes[start:])
		f.Header().SetSizes(0, uint32(len(f)-protocol.HeaderSize))
		f.Seal()
		run.Frames++
	}
	return run
}

// ResultIn returns the job and the bytes of a RESULT record. For any other frame, the offset is math.MaxUint64.
func ResultIn(f protocol.Frame) (offset uint64, chunk []byte) {
	if f.Opcode() != protocol.ControlResult || len(f.Body()) < 8 {
		return math.MaxUint64, nil
	}
	fields := protocol.FieldsOf(f.Body())
	return fields.U64(), f.Body()[8:]
}
