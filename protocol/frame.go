package protocol

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/cespare/xxhash/v2"
)

// A DATA frame:
//
//	header 29 | key | prelude | records | tail 28
//	                 └────────── payloadSize ──────────┘
//	prelude: layout u8 | flags u8 | opcode u16 | fields that flags announce, in this order:
//	         producer  : producerID u64 | epoch u16 | firstSequence u32
//	         deliverAt : u64 ns
//	         expireAt  : u64 ns
//	         lane      : u8
//	         ticket    : u64
//	tail:    index u64 | term u32 | stampFlags u32 | settledLag u32 | check u64
//	check  = xxh64(frame[17 : n-28])  XOR  xxh64(frame[1:17] ∥ frame[n-28 : n-8])
//
// Everything that the broker stamps is in the 36 bytes of the second hash, so stamping takes constant time.
const (
	TailSize     = 28                                  // bytes
	PreludeSize  = 4                                   // bytes, without announced fields
	MinFrame     = HeaderSize + PreludeSize + TailSize // bytes
	stampedBytes = 16 + TailSize - 8
)

// Layout is the low nibble of a prelude's first byte; the high nibble is the codec.
type Layout uint8

// The layouts of a frame's records.
const (
	LayoutPlain  Layout = 0 // records with key, headers, value
	LayoutOpaque Layout = 1 // the body is opaque; the key is the frame's key
	LayoutSparse Layout = 2 // plain after key compaction: each record carries its offset delta
)

// Bits of the prelude's flags.
const (
	FlagProducer  uint8 = 1 << iota // producerID, epoch, firstSequence
	FlagDeliverAt                   // not visible before
	FlagExpireAt                    // not delivered after
	FlagLane                        // priority lane
	FlagTicket                      // fired from a SCHEDULE record, or one in the place of another: the index of the first; set by the broker alone, except with RunRedrive or RunRedriveAll
	flagsKnown    = FlagProducer | FlagDeliverAt | FlagExpireAt | FlagLane | FlagTicket
)

// FlagsMarked are the flags of message frames that must be read when a partition's state is rebuilt. Ranges without
// them are skipped.
const FlagsMarked = FlagExpireAt | FlagLane | FlagTicket

// Bits of the tail's stampFlags.
const (
	StampSegmentStart uint32 = 1 << iota // the first frame of a segment
)

// LagUnknown as settledLag means that the distance to the commit index does not fit the field.
const LagUnknown = 0xFFFFFFFF

// Frame is one complete DATA frame. Its accessors are valid for frames that CheckFrame or CheckStored accepted, and
// may panic on other bytes.
type Frame []byte

// Header returns the frame's header without copying it.
func (f Frame) Header() *Header { return HeaderOf(f) }

// Key is the frame's key: the subkey of a control record, the key of an opaque frame.
func (f Frame) Key() []byte {
	end := HeaderSize + int(f.Header().KeySize())
	return f[HeaderSize:end:end]
}

// Prelude is the decoded start of the payload.
func (f Frame) Prelude() (p Prelude) {
	b := f[HeaderSize+int(f.Header().KeySize()) : len(f)-TailSize]
	if len(b) >= preludeSize(FlagProducer) && b[1] == FlagProducer { // what producers send by default
		p.Layout, p.Codec, p.Flags, p.Opcode = Layout(b[0]&0x0F), b[0]>>4, FlagProducer, ControlOpcode(binary.BigEndian.Uint16(b[2:]))
		p.ProducerID, p.ProducerEpoch, p.FirstSequence = binary.BigEndian.Uint64(b[4:]), binary.BigEndian.Uint16(b[12:]), binary.BigEndian.Uint32(b[14:])
		return p
	}
	c := cursor{b: b}
	p.decode(&c)
	return p
}

// Opcode is 0 for a frame of messages, and otherwise the kind of control record.
func (f Frame) Opcode() ControlOpcode {
	at := HeaderSize + int(f.Header().KeySize())
	return ControlOpcode(binary.BigEndian.Uint16(f[at+2:]))
}

// Body is the payload between prelude and tail: records, the opaque body, or a control record.
func (f Frame) Body() []byte {
	end := len(f) - TailSize
	payload := f[HeaderSize+int(f.Header().KeySize()) : end : end]
	return payload[preludeSize(payload[1]):]
}

func (f Frame) tail() []byte { return f[len(f)-TailSize:] }

// Index is the ordinal of the frame in its partition's log, from 1.
func (f Frame) Index() uint64 { return binary.BigEndian.Uint64(f.tail()) }

// Term is the leadership term in which the frame was stamped; 1 on a standalone broker.
func (f Frame) Term() uint32 { return binary.BigEndian.Uint32(f.tail()[8:]) }

// StampFlags are the flags that the broker set.
func (f Frame) StampFlags() uint32 { return binary.BigEndian.Uint32(f.tail()[12:]) }

// SettledLag is the frame's index minus the log's commit index when the frame was stamped.
func (f Frame) SettledLag() uint32 { return binary.BigEndian.Uint32(f.tail()[16:]) }

// Settled is the log's commit index when the frame was stamped, or 0 if the frame does not record it.
func (f Frame) Settled() uint64 {
	if lag := f.SettledLag(); lag != LagUnknown && uint64(lag) <= f.Index() {
		return f.Index() - uint64(lag)
	}
	return 0
}

// Check is the stored checksum.
func (f Frame) Check() uint64 { return binary.BigEndian.Uint64(f.tail()[20:]) }

// unstampedSum is the hash over 36 zeros: what a producer's frame has before it is stamped.
var unstampedSum = xxhash.Sum64(make([]byte, stampedBytes))

// stampedSum returns the hash of the 36 bytes that the broker writes into a frame when it appends it: time, offset,
// index, term and so on. They are hashed apart from the body, so that stamping can update the checksum without reading
// the records. A producer's frame has only zeros there, whose hash is precomputed.
func (f Frame) stampedSum() uint64 {
	var b [stampedBytes]byte
	copy(b[:16], f[1:17])
	copy(b[16:], f[len(f)-TailSize:len(f)-8])
	if b == ([stampedBytes]byte{}) {
		return unstampedSum
	}
	return xxhash.Sum64(b[:])
}

// Sum computes the checksum from the frame's bytes.
func (f Frame) Sum() uint64 { return xxhash.Sum64(f[17:len(f)-TailSize]) ^ f.stampedSum() }

// Seal stores the checksum. It is the last step in building a frame.
func (f Frame) Seal() { binary.BigEndian.PutUint64(f[len(f)-8:], f.Sum()) }

// Stamp holds the fields that the broker writes into a frame when it appends it to a log.
type Stamp struct {
	Timestamp  uint64 // ns since 1970; never decreases in a partition
	Offset     uint64
	Index      uint64
	Term       uint32
	Flags      uint32
	SettledLag uint32
}

// Apply stamps f in place and updates the checksum without reading the body: it XORs out the hash of the old 36
// bytes and XORs in that of the new ones. A valid frame stays valid, and a damaged one stays detectably damaged.
func (s *Stamp) Apply(f Frame) {
	check := f.Check() ^ f.stampedSum()
	h := f.Header()
	h.SetTimestamp(s.Timestamp)
	h.SetOffset(s.Offset)
	t := f.tail()
	binary.BigEndian.PutUint64(t, s.Index)
	binary.BigEndian.PutUint32(t[8:], s.Term)
	binary.BigEndian.PutUint32(t[12:], s.Flags)
	binary.BigEndian.PutUint32(t[16:], s.SettledLag)
	binary.BigEndian.PutUint64(t[20:], check^f.stampedSum())
}

// Prelude is the start of a DATA frame's payload.
type Prelude struct {
	Layout        Layout
	Codec         uint8 // 0 = none; opaque to the broker unless the frame is Compressed
	Flags         uint8
	Opcode        ControlOpcode
	ProducerID    uint64
	ProducerEpoch uint16
	FirstSequence uint32
	DeliverAt     uint64 // ns since 1970
	ExpireAt      uint64 // ns since 1970
	Lane          Lane
	Ticket        uint64 // index of the SCHEDULE record that released the frame, or that this record replaces
}

// preludeSize is the length in bytes of a prelude with these flags.
func preludeSize(flags uint8) int {
	n := PreludeSize
	if flags&FlagProducer != 0 {
		n += 14
	}
	if flags&FlagDeliverAt != 0 {
		n += 8
	}
	if flags&FlagExpireAt != 0 {
		n += 8
	}
	if flags&FlagLane != 0 {
		n++
	}
	if flags&FlagTicket != 0 {
		n += 8
	}
	return n
}

// decode reads a prelude: four fixed bytes, then one optional field for each flag that is set.
func (p *Prelude) decode(c *cursor) {
	b := c.u8()
	p.Layout, p.Codec = Layout(b&0x0F), b>>4
	p.Flags = c.u8()
	p.Opcode = ControlOpcode(c.u16())
	if p.Flags&FlagProducer != 0 {
		p.ProducerID, p.ProducerEpoch, p.FirstSequence = c.u64(), c.u16(), c.u32()
	}
	if p.Flags&FlagDeliverAt != 0 {
		p.DeliverAt = c.u64()
	}
	if p.Flags&FlagExpireAt != 0 {
		p.ExpireAt = c.u64()
	}
	if p.Flags&FlagLane != 0 {
		p.Lane = Lane(c.u8())
	}
	if p.Flags&FlagTicket != 0 {
		p.Ticket = c.u64()
	}
}

// AppendTo appends the prelude to dst.
func (p *Prelude) AppendTo(dst []byte) []byte {
	dst = append(dst, uint8(p.Layout)|p.Codec<<4, p.Flags)
	dst = appendU16(dst, uint16(p.Opcode))
	if p.Flags&FlagProducer != 0 {
		dst = appendU64(dst, p.ProducerID)
		dst = appendU16(dst, p.ProducerEpoch)
		dst = appendU32(dst, p.FirstSequence)
	}
	if p.Flags&FlagDeliverAt != 0 {
		dst = appendU64(dst, p.DeliverAt)
	}
	if p.Flags&FlagExpireAt != 0 {
		dst = appendU64(dst, p.ExpireAt)
	}
	if p.Flags&FlagLane != 0 {
		dst = append(dst, uint8(p.Lane))
	}
	if p.Flags&FlagTicket != 0 {
		dst = appendU64(dst, p.Ticket)
	}
	return dst
}

// SizeStored returns the size of the DATA frame that starts at b, from its header alone. It returns 0 and no error
// if b ends inside the header, and an error if the header is not that of a DATA frame of at most limit bytes. The
// frame may extend past the end of b.
func SizeStored(b []byte, limit uint64) (int, error) {
	if len(b) < HeaderSize {
		return 0, nil
	}
	h := HeaderOf(b)
	if h.Magic() != MagicData {
		return 0, &Error{Code: BadFrame, Detail: fmt.Sprintf("magic 0x%02x where a DATA frame (0x01) must start", b[0])}
	}
	n := h.FrameSize()
	if n > limit {
		return 0, &Error{Code: TooLarge, Detail: "DATA frame", Actual: n, Limit: limit, Setting: "data_frame"}
	}
	if h.PayloadSize() < PreludeSize+TailSize {
		return 0, &Error{Code: BadFrame, Detail: fmt.Sprintf("payload of %d bytes is too short for prelude and tail", h.PayloadSize())}
	}
	if h.RecordCount() > MaxRecords {
		return 0, &Error{Code: TooLarge, Detail: "records of one frame", Actual: uint64(h.RecordCount()), Limit: MaxRecords, Setting: "records_per_frame"}
	}
	return int(n), nil
}

// CheckStored verifies the stored frame at the start of b: its sizes, its checksum, and that the prelude fits. It
// returns the frame's size.
//
// Errors: BadFrame, TooLarge, BadChecksum; BadFrame also when b ends inside the frame.
func CheckStored(b []byte, limit uint64) (int, error) { return checkStored(b, limit, true) }

// checkStored is CheckStored, which ignores the checksum unless the frame is sealed.
func checkStored(b []byte, limit uint64, sealed bool) (int, error) {
	n, err := SizeStored(b, limit)
	if err != nil {
		return 0, err
	}
	if n == 0 || n > len(b) {
		return 0, &Error{Code: BadFrame, Detail: fmt.Sprintf("frame of %d bytes in %d", max(n, HeaderSize), len(b))}
	}
	f := Frame(b[:n])
	if sealed && f.Sum() != f.Check() {
		return 0, &Error{Code: BadChecksum, Detail: fmt.Sprintf("frame at offset %d: checksum is %016x, computed %016x", f.Header().Offset(), f.Check(), f.Sum())}
	}
	at := HeaderSize + int(f.Header().KeySize())
	if flags := f[at+1]; flags&^flagsKnown != 0 || at+preludeSize(flags) > n-TailSize {
		return 0, &Error{Code: BadFrame, Detail: fmt.Sprintf("prelude flags 0x%02x", flags)}
	}
	return n, nil
}

// CheckFrame verifies the frame at the start of b as it comes from a producer: all of
// CheckStored, and that it is a message frame whose recordCount agrees with its bytes.
// maxMessage bounds key + headers + value of each record, and the body of an opaque frame. A
// compressed frame is decompressed and checked like a plain one, except that an LZ4 frame whose
// body is within maxMessage may hold larger records. It returns the frame's size.
//
// Errors: those of CheckStored; BadFrame, TooLarge, Unsupported; Denied (a control record or a
// ticket, which are the broker's); BadRequest (a lane or time that cannot be).
func CheckFrame(b []byte, maxMessage uint32) (int, error) {
	n, err := CheckStored(b, MaxDataFrame)
	if err != nil {
		return 0, err
	}
	f := Frame(b[:n])
	// at is the position of the prelude. Its first byte has the codec and the layout, and its second the flags.
	at := HeaderSize + int(f.Header().KeySize())
	if f.Opcode() != 0 {
		return 0, &Error{Code: Denied, Detail: fmt.Sprintf("control record %d from a client", f.Opcode())}
	}
	if f[at+1]&FlagTicket != 0 {
		return 0, &Error{Code: Denied, Detail: "ticket from a client"}
	}
	// f[at+1] is the prelude's flags. Most frames have no lane and no times, and skip decoding it.
	if f[at+1]&^FlagProducer != 0 {
		if err := checkPrelude(f); err != nil {
			return 0, err
		}
	}
	// The records of a plain frame with an application's codec are not checked, because the broker cannot read them.
	codec := f[at] >> 4
	switch layout := Layout(f[at] & 0x0F); {
	case layout == LayoutOpaque:
		err = checkOpaque(f, maxMessage)
	// Apart from opaque frames, a client may send only plain frames, and compressed ones with the built-in codec.
	case layout != LayoutPlain && (layout != LayoutCompressed && layout != LayoutLZ4 || codec != codecBuiltIn):
		err = &Error{Code: Unsupported, Detail: fmt.Sprintf("layout %d from a client", layout)}
	case f.Header().KeySize() != 0:
		err = &Error{Code: BadFrame, Detail: "plain frame with a frame key: keys are per record"}
	case f.Header().RecordCount() == 0:
		err = &Error{Code: BadFrame, Detail: "message frame of 0 records"}
	case codec == 0:
		err = checkRecords(f.Body(), f.Header().RecordCount(), maxMessage)
	case layout == LayoutCompressed:
		err = checkCompressed(f, maxMessage)
	case layout == LayoutLZ4:
		err = checkLZ4(f, maxMessage)
	}
	if err == nil && f.HasIDs() {
		err = checkIDs(f)
	}
	if err != nil {
		return 0, err
	}
	return n, nil
}

// checkPrelude refuses an unknown priority and impossible delivery or expiry times. It does not compare them with the
// clock.
func checkPrelude(f Frame) error {
	p := f.Prelude()
	switch {
	case p.Flags&FlagLane != 0 && p.Lane >= Lanes:
		return &Error{Code: BadRequest, Detail: "unknown priority", Actual: uint64(p.Lane), Limit: uint64(Lanes) - 1, Setting: "lane"}
	case p.Flags&FlagDeliverAt != 0 && (p.DeliverAt == 0 || p.DeliverAt > math.MaxInt64):
		return &Error{Code: BadRequest, Detail: fmt.Sprintf("deliverAt %d is not a time in ns after 1970", p.DeliverAt), Setting: "deliverAt"}
	case p.Flags&FlagExpireAt != 0 && (p.ExpireAt == 0 || p.ExpireAt > math.MaxInt64):
		return &Error{Code: BadRequest, Detail: fmt.Sprintf("expireAt %d is not a time in ns after 1970", p.ExpireAt), Setting: "expireAt"}
	case p.Flags&(FlagDeliverAt|FlagExpireAt) == FlagDeliverAt|FlagExpireAt && p.ExpireAt <= p.DeliverAt:
		return &Error{Code: BadRequest, Detail: fmt.Sprintf("expireAt %d is not after deliverAt %d: the message would expire before it is due", p.ExpireAt, p.DeliverAt), Setting: "expireAt"}
	}
	return nil
}

// checkOpaque checks the sizes of an opaque frame, whose body the broker does not parse. The broker therefore cannot
// count its records, and limits the count in the header to the number of bytes. Otherwise one small frame could advance
// the partition's offset by any amount that it claims.
func checkOpaque(f Frame, maxMessage uint32) error {
	key := uint64(f.Header().KeySize())
	if key > MaxKey {
		return &Error{Code: TooLarge, Detail: "key", Actual: key, Limit: MaxKey, Setting: "key"}
	}
	size := uint64(len(f.Body())) + key
	if size > uint64(maxMessage) {
		return &Error{Code: TooLarge, Detail: "message", Actual: size, Limit: uint64(maxMessage), Setting: "max_message_bytes"}
	}
	if f.Header().RecordCount() == 0 {
		return &Error{Code: BadFrame, Detail: "message frame of 0 records"}
	}
	return checkCount("opaque frame", f.Header().RecordCount(), size)
}

// checkCount checks the number of records that a client claims for a body of size bytes that the broker does not parse.
// Each record takes an offset, so the count is limited to one for each byte, or 1 for an empty body. what names the
// kind of frame in the error.
func checkCount(what string, count uint32, size uint64) error {
	if count > MaxRecords {
		return &Error{Code: TooLarge, Detail: "records of one frame", Actual: uint64(count), Limit: MaxRecords, Setting: "records_per_frame"}
	}
	if uint64(count) > max(1, size) {
		return &Error{Code: BadFrame, Detail: fmt.Sprintf("%s of %d bytes claims %d records", what, size, count)}
	}
	return nil
}

// RunResume is the flag of a PRODUCE run whose producer may skip sequences that the partition has not seen. The
// sender must know that all its earlier batches were acknowledged.
const RunResume uint32 = 2

// Run is a sequence of complete frames that CheckRun verified.
type Run struct {
	Bytes   []byte
	Frames  uint32
	Records uint64
	Flags   uint8 // all prelude flags seen
	Resumes bool  // its header has the flag RunResume

	Transactional bool // it belongs to its producer's open transaction
	Emitted       bool `json:"-"` // a handler of the topic's messages waits for it

	Decompressed uint32 // bytes of records in its compressed frames; 0 = it has none
	LZ4          uint32 // the part of Decompressed that is in LZ4 frames
}

// CheckRun verifies every frame of a PRODUCE run. No part of a refused run may be appended.
//
// Ownership: the result aliases b. Errors: those of CheckFrame, with the frame's number.
func CheckRun(b []byte, maxMessage uint32) (Run, error) {
	r := Run{Bytes: b}
	for pos := 0; pos < len(b); {
		n, err := CheckFrame(b[pos:], maxMessage)
		if err != nil {
			e := *AsError(err)
			e.Detail = fmt.Sprintf("frame %d of the run: %s", r.Frames, e.Detail)
			return Run{}, &e
		}
		f := Frame(b[pos : pos+n])
		if pos > 0 && f.HasIDs() != Frame(b).HasIDs() {
			return Run{}, &Error{Code: BadRequest, Detail: "a run mixes frames with and without IDs; send them in separate runs"}
		}
		r.Frames++
		r.Records += uint64(f.Header().RecordCount())
		// Collect the flags of all preludes, which are in each prelude's second byte.
		r.Flags |= f[HeaderSize+int(f.Header().KeySize())+1]
		pos += n
		if f.Compressed() {
			// A compressed body begins with its decompressed size. LZ4 is also counted apart, since it has a higher
			// limit.
			size := binary.BigEndian.Uint32(f.Body())
			r.Decompressed += size
			if f.LZ4() {
				r.LZ4 += size
			}
		}
		if r.Decompressed > MaxDecompressed {
			if err := r.checkExpansion(); err != nil {
				return Run{}, err
			}
		}
	}
	if r.Records > MaxRunRecords {
		return Run{}, &Error{Code: TooLarge, Detail: "records of one run", Actual: r.Records, Limit: MaxRunRecords, Setting: "records_per_run"}
	}
	if r.Frames == 0 {
		return Run{}, &Error{Code: BadFrame, Detail: "empty run"}
	}
	return r, nil
}
