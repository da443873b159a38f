package server

import (
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/storage"
)

// This file converts stored frames to HermitMQ's version 1: an opaque frame to its original form, and each
// record of a plain frame to a separate frame. It reads a section through a window, and writes nothing.

// hermitReader yields the legacy frames of one section after another.
//
// Ownership: one goroutine. The window is lent between Hold and Drop.
type hermitReader struct {
	// hermitPiece is the frame that Next found.
	Piece hermitPiece

	// immutable
	from      uint64 // records before this offset are skipped
	read      func(section *storage.Section, b []byte, pos int64) error
	onSkipped func(offset uint64, codec uint8)

	section *storage.Section
	place   hermitPlace // the position after Piece
	warned  bool        // onSkipped was called

	window []byte // nil between Drop and Hold
	lo, hi int64  // byte range of the section that window holds
}

// newHermitReader returns a reader of the records from an offset on. read fills b from a section, starting at byte pos.
// Batches with an application's codec are skipped, and onSkipped is called for the first one.
func newHermitReader(from uint64, read func(section *storage.Section, b []byte, pos int64) error, onSkipped func(offset uint64, codec uint8)) hermitReader {
	return hermitReader{from: from, read: read, onSkipped: onSkipped}
}

// Begin moves to the start of a section. The caller keeps ownership of the section.
func (r *hermitReader) Begin(section *storage.Section) { r.section, r.place = section, hermitPlace{} }

// Hold lends the reader a buffer to use as its window.
func (r *hermitReader) Hold(window []byte) { r.window = window }

// Drop returns the window to the caller.
func (r *hermitReader) Drop() []byte {
	b := r.window
	r.window, r.lo, r.hi = nil, 0, 0
	return b
}

// hermitPlace returns the reader's position, for Back.
func (r *hermitReader) Place() hermitPlace { return r.place }

// Back rewinds to an earlier position in the section. Next then yields the same pieces again.
func (r *hermitReader) Back(p hermitPlace) { r.place = p }

// hermitPiece is one legacy frame: the positions of its key and payload in the section.
type hermitPiece struct {
	Timestamp, Offset uint64
	Records           uint32
	Key, KeySize      int64
	Value, ValueSize  int64
}

// Size is the length of the frame, bytes.
func (p *hermitPiece) Size() int64 { return protocol.HeaderSize + p.KeySize + p.ValueSize }

// Header writes the frame's header to h.
func (p *hermitPiece) Header(h *protocol.Header) {
	h.PutLegacy(p.Timestamp, p.Offset, uint32(p.KeySize), uint32(p.ValueSize), p.Records)
}

// hermitPlace is a hermitReader's position in a section, between two frames or two records. All positions are bytes from the
// section's start.
type hermitPlace struct {
	pos, size int64 // position and size of the frame; size 0 = not opened yet
	at, end   int64 // positions of the next record and of the end of the records
	left      uint32
	layout    protocol.Layout
	head      protocol.Header // the frame's header
	timestamp uint64          // the producer's where the frame has one, else the append time
}

// Next advances past the next legacy frame and stores it in hermitPiece. It returns false at the end of the section.
func (r *hermitReader) Next() (bool, error) {
	p := &r.place
	for {
		// A size of 0 means that no stored frame is open, so open the next.
		if p.size == 0 {
			if p.pos == r.section.Size {
				return false, nil
			}
			if err := r.open(p); err != nil {
				return false, err
			}
		}
		for p.left > 0 {
			wanted, err := r.record(p)
			if err != nil || wanted {
				return wanted, err
			}
		}
		*p = hermitPlace{pos: p.pos + p.size}
	}
}

// knownFlags are the prelude flags whose fields this version can skip.
const knownFlags = protocol.FlagProducer | protocol.FlagDeliverAt | protocol.FlagExpireAt | protocol.FlagLane | protocol.FlagTicket

// maxPrelude bounds the bytes of a prelude with all of knownFlags.
const maxPrelude = 64

// open verifies the frame at p and locates its records. A large opaque frame is not verified, because it is sent
// without being read. A frame with an application's codec yields no records, and a compressed frame is an error.
func (r *hermitReader) open(p *hermitPlace) error {
	b, err := r.View(p.pos, protocol.HeaderSize)
	if err != nil {
		return err
	}
	n, err := protocol.SizeStored(b, protocol.MaxDataFrame)
	if err != nil {
		return err
	}
	p.head, p.size = *protocol.HeaderOf(b), int64(n)
	if p.pos+p.size > r.section.Size {
		return fmt.Errorf("hermit: section ends inside a frame of %d bytes", n)
	}
	// A frame that fits in the window is verified now. A larger one with records is verified below.
	whole := n <= len(r.window)
	if whole {
		if b, err = r.View(p.pos, n); err == nil {
			_, err = protocol.CheckStored(b[:n], protocol.MaxDataFrame)
		}
		if err != nil {
			return err
		}
	}
	// Read the prelude. Its flags say which optional fields follow, so encoding it again gives its size.
	p.at, p.end = p.pos+protocol.HeaderSize+int64(p.head.KeySize()), p.pos+p.size-protocol.TailSize
	if b, err = r.View(p.at, protocol.PreludeSize); err != nil {
		return err
	}
	codec, opcode, prelude := b[0]>>4, binary.BigEndian.Uint16(b[2:]), protocol.Prelude{Flags: b[1]}
	p.layout, p.timestamp = protocol.Layout(b[0]&0x0F), p.head.Timestamp()
	var scratch [maxPrelude]byte
	start := p.at
	if p.at += int64(len(prelude.AppendTo(scratch[:0]))); p.at > p.end || prelude.Flags&^knownFlags != 0 {
		return r.malformed(p, "prelude")
	}
	queueOnly, err := r.queueOnly(p, start)
	if err != nil {
		return err
	}
	switch {
	case opcode != 0 || queueOnly:
		// A control record has no messages, and those that are meant for one queue are not for consumers.
	case p.layout >= protocol.LayoutCompressed && p.layout <= protocol.LayoutKafka:
		// A batch that ends before the consumer's first offset can be skipped.
		if p.head.Offset()+uint64(p.head.RecordCount()) > r.from {
			return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("the batch at offset %d is compressed, which a HermitMQ consumer cannot read", p.head.Offset())}
		}
	case codec != 0:
		if !r.warned {
			r.warned = true
			r.onSkipped(p.head.Offset(), codec)
		}
	case p.layout == protocol.LayoutOpaque:
		p.left = 1
		// protocol.AppendLegacy keeps a HermitMQ producer's timestamp in the prelude's last 8 bytes.
		if prelude.Flags == protocol.FlagDeliverAt {
			if b, err = r.View(p.at-8, 8); err != nil {
				return err
			}
			p.timestamp = binary.BigEndian.Uint64(b)
		}
	case p.layout == protocol.LayoutPlain || p.layout == protocol.LayoutSparse:
		p.left = p.head.RecordCount()
		if !whole {
			return r.verify(p)
		}
	default:
		return r.malformed(p, "layout")
	}
	return nil
}

// queueOnly reports whether the frame at p, whose prelude lies between start and p.at, is meant for one queue. The frame
// may be larger than the window, so the prelude is decoded in an empty frame.
func (r *hermitReader) queueOnly(p *hermitPlace, start int64) (bool, error) {
	size := int(p.at - start)
	b, err := r.View(start, size)
	if err != nil {
		return false, err
	}
	var empty [protocol.HeaderSize + maxPrelude + protocol.TailSize]byte
	copy(empty[protocol.HeaderSize:], b[:size])
	return flow.QueueOnly(empty[:]), nil
}

func (r *hermitReader) malformed(p *hermitPlace, what string) error {
	return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("%s of the frame at offset %d", what, p.head.Offset())}
}

// verify checks the checksum of a frame that is larger than the window, by hashing it piece by piece. The calculation
// must match protocol.Frame.Sum, which hashes the body and the header fields with the tail separately, and combines the
// two with XOR.
func (r *hermitReader) verify(p *hermitPlace) error {
	const stamped = 17 // bytes of the header that are hashed with the tail
	var sum xxhash.Digest
	sum.Reset()
	for pos := p.pos + stamped; pos < p.end; {
		b, err := r.View(pos, 1)
		if err != nil {
			return err
		}
		b = b[:min(int64(len(b)), p.end-pos)]
		sum.Write(b) // never fails
		pos += int64(len(b))
	}
	tail, err := r.View(p.end, protocol.TailSize)
	if err != nil {
		return err
	}
	var b [stamped - 1 + protocol.TailSize - 8]byte
	copy(b[copy(b[:], p.head[1:stamped]):], tail)
	found, check := sum.Sum64()^xxhash.Sum64(b[:]), binary.BigEndian.Uint64(tail[protocol.TailSize-8:])
	if found != check {
		return &protocol.Error{Code: protocol.BadChecksum,
			Detail: fmt.Sprintf("frame at offset %d: checksum is %016x, computed %016x", p.head.Offset(), check, found)}
	}
	return nil
}

// The sizes of a record's length fields, and their values for a missing key or value. See protocol.Record.
const (
	recordLengths = 8
	sparseDelta   = 4 // precedes the lengths of a sparse record: its offset minus the frame's
	noKey         = 0xFFFF
	tombstone     = 0xFFFFFFFF
)

// record stores the frame's next record in hermitPiece and advances p past it. It returns false for a record before the
// consumer's first offset, and after the last record.
func (r *hermitReader) record(p *hermitPlace) (wanted bool, err error) {
	base, count := p.head.Offset(), p.head.RecordCount()
	// An opaque frame came from a HermitMQ producer, and is sent as one piece.
	if p.layout == protocol.LayoutOpaque {
		p.left = 0
		r.Piece = hermitPiece{Timestamp: p.timestamp, Offset: base, Records: count,
			Key: p.pos + protocol.HeaderSize, KeySize: int64(p.head.KeySize()), Value: p.at, ValueSize: p.end - p.at}
		return base+uint64(count) > r.from, nil
	}
	offset := base + uint64(count-p.left)
	p.left--
	// Compaction has removed records from a sparse frame, so each has its distance from the frame's first offset.
	if p.layout == protocol.LayoutSparse {
		// The bytes have ended, since a sparse frame has fewer records than offsets.
		if p.at == p.end {
			p.left = 0
			return false, nil
		}
		b, err := r.viewRecords(p, sparseDelta)
		if err != nil {
			return false, err
		}
		offset = base + uint64(binary.BigEndian.Uint32(b))
		p.at += sparseDelta
	}
	b, err := r.viewRecords(p, recordLengths)
	if err != nil {
		return false, err
	}
	key, headers, value := int64(binary.BigEndian.Uint16(b)), int64(binary.BigEndian.Uint16(b[2:])), int64(binary.BigEndian.Uint32(b[4:]))
	// HermitMQ has neither absent keys nor tombstones, so both become empty.
	if key == noKey {
		key = 0
	}
	if value == tombstone {
		value = 0
	}
	at := p.at + recordLengths
	p.at = at + key + headers + value
	// The record must end within the frame, and the last record of a plain frame must end exactly with it.
	if p.at > p.end || p.left == 0 && p.at != p.end && p.layout == protocol.LayoutPlain {
		return false, r.malformed(p, "records")
	}
	r.Piece = hermitPiece{Timestamp: p.timestamp, Offset: offset, Records: 1,
		Key: at, KeySize: key, Value: at + key + headers, ValueSize: value}
	return offset >= r.from, nil
}

// viewRecords is View for n bytes at p.at, which must lie within the frame's records.
func (r *hermitReader) viewRecords(p *hermitPlace, n int) ([]byte, error) {
	if p.at+int64(n) > p.end {
		return nil, r.malformed(p, "records")
	}
	return r.View(p.at, n)
}

// View returns at least n bytes of the section, starting at pos. It refills the window if necessary.
func (r *hermitReader) View(pos int64, n int) ([]byte, error) {
	if pos < r.lo || pos+int64(n) > r.hi {
		b := r.window[:min(int64(len(r.window)), r.section.Size-pos)]
		if len(b) < n {
			return nil, fmt.Errorf("hermit: section of %d bytes ends at %d inside %d bytes", r.section.Size, pos, n)
		}
		if err := r.read(r.section, b, pos); err != nil {
			return nil, err
		}
		r.lo, r.hi = pos, pos+int64(len(b))
	}
	return r.window[pos-r.lo : r.hi-r.lo], nil
}
