package reader

import (
	"encoding/binary"
	"io"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// A topic with many partitions has a few records in each frame, so the work for each frame dominates a catch-up. This
// file reads simple frames in one loop: those that are small, intact, numbered, and without attributes or tombstones.
// It reports no error in the data, but leaves such a frame to reader.next.

const (
	simpleRecords = 16                                              // in a larger frame, the second walk costs more than the loop saves
	simplePrelude = uint32(protocol.FlagProducer) << 16             // plain layout, no codec, no other flag, no opcode
	simpleStart   = protocol.HeaderSize + protocol.PreludeSize + 14 // the producer's id, epoch and sequence
	lengthsSize   = 8                                               // a record starts with the lengths of key, headers and value
)

// yieldSimple yields the records of the simple frames that come next in the current piece.
//
// Errors: io.EOF if the application left the loop or MaxRecords is reached.
func yieldSimple[R any](r *reader, p *part, out *output[R], yield func(*R, error) bool) error {
	for pc := &r.pieces[r.at]; ; {
		f := p.simpleFrame(pc.Data[r.pos:], pc.Verified(r.pos))
		if f == nil {
			return nil
		}
		offset, end := f.Span()
		r.pos += len(f)
		p.next, p.lastEnd, p.lastTime = end, end, f.Header().Timestamp()
		for b := []byte(f[simpleStart:]); offset < end; offset++ {
			keyEnd, headersEnd, valueEnd := fieldEnds(b)
			rec := &out.rec
			rec.Partition, rec.Lane = p.number, wire.Normal
			rec.Offset, rec.Timestamp, rec.Span = offset, p.lastTime, 1
			rec.Key, rec.Headers, rec.Value = nil, nil, b[headersEnd:valueEnd:valueEnd]
			if binary.BigEndian.Uint16(b) != protocol.NoKeyLen {
				rec.Key = b[lengthsSize:keyEnd:keyEnd]
			}
			if headersEnd > keyEnd {
				rec.Headers = b[keyEnd:headersEnd:headersEnd]
			}
			b = b[valueEnd:]
			if !yield(out.record(), nil) {
				return io.EOF
			}
			if r.read++; r.read == r.cfg.MaxRecords {
				return io.EOF
			}
		}
	}
}

// simpleFrame verifies and returns the frame at the start of b if it is simple and has exactly the next records to
// read. Otherwise it returns nil. verified means that its checksum is known to be right.
func (p *part) simpleFrame(b []byte, verified bool) protocol.Frame {
	const least = simpleStart + protocol.TailSize
	if len(b) < least {
		return nil
	}
	h := protocol.HeaderOf(b)
	size, count := h.FrameSize(), uint64(h.RecordCount())
	// The header must describe a few records that are exactly the next ones, in a complete data frame with the simple
	// prelude.
	switch {
	case count == 0 || count > simpleRecords || h.Offset() != p.next || p.next+count > p.stop,
		h.Magic() != protocol.MagicData || h.KeySize() != 0 || size < least || size > uint64(len(b)),
		binary.BigEndian.Uint32(b[protocol.HeaderSize:]) != simplePrelude:
		return nil
	}
	// Of the frames with this prelude, only one without a producer ID can be meant for one queue.
	hasProducer := binary.BigEndian.Uint64(b[protocol.HeaderSize+protocol.PreludeSize:]) != 0
	if !hasProducer && flow.QueueOnly(b[:size]) {
		return nil
	}
	at, end := uint64(simpleStart), size-protocol.TailSize
	// Walk the records, which must fill the frame exactly. The frame's tail keeps the reads of their lengths within b.
	for ; count > 0 && at < end; count-- {
		_, _, n := fieldEnds(b[at:])
		at += n
	}
	if f := protocol.Frame(b[:size]); count == 0 && at == end && (verified || f.Sum() == f.Check()) {
		return f
	}
	return nil
}

// fieldEnds returns where the fields of the record at the start of b end. A tombstone ends beyond any frame.
func fieldEnds(b []byte) (key, headers, value uint64) {
	lengths := binary.BigEndian.Uint64(b)
	key = lengthsSize
	if n := lengths >> 48; n != protocol.NoKeyLen {
		key += n
	}
	headers = key + lengths>>32&0xFFFF
	return key, headers, headers + lengths&0xFFFFFFFF
}
