package txn

import (
	"encoding/binary"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// Record is the body of a TXN record.
//
//	source u64 | serial u64 | session u64 | sequence u64 | opcode u16 | size u32 | input |
//	count u32 | count × ( target | size u32 | frames ) | optional trailer
//	target = topic str | id u64 | partition u32
type Record struct {
	Source            uint64 // id of the topic that decided it
	Serial            uint64
	Session, Sequence uint64

	Opcode protocol.ControlOpcode // ControlSettle, ControlOffset, ControlTxnID, or ControlNone without input
	Input  []byte                 // the body of such a record

	Outputs []Output
	Flow    []byte // see Request
}

const MinTarget = minSizeTarget // bytes of a target without its name

// AppendTarget appends a target.
func AppendTarget(dst []byte, t Target) []byte { return t.appendTo(dst) }

// ReadTarget reads a Target that is part of a larger structure.
func ReadTarget(r *protocol.Fields) (m Target) {
	m.decode(r)
	return m
}

// Frame returns the TXN record. It may be larger than other control records.
func (m *Record) Frame() protocol.Frame {
	size := protocol.MinFrame + 47 + len(m.Input) + len(m.Flow)
	for i := range m.Outputs {
		size += MinTarget + 4 + len(m.Outputs[i].Target.Topic) + len(m.Outputs[i].Frames)
	}
	b := beginLarge(make([]byte, 0, size), protocol.ControlTxn)
	b = AppendU64(b, m.Source, m.Serial, m.Session, m.Sequence)
	b = AppendU32(appendBytes(binary.BigEndian.AppendUint16(b, uint16(m.Opcode)), m.Input), uint32(len(m.Outputs)))
	for i := range m.Outputs {
		b = appendBytes(AppendTarget(b, m.Outputs[i].Target), m.Outputs[i].Frames)
	}
	return sealLarge(appendFlow(b, m.Flow))
}

// beginLarge starts, in an empty buffer, a control record whose body may exceed protocol.MaxControlBody. The caller
// appends the body and calls sealLarge.
func beginLarge(buffer []byte, op protocol.ControlOpcode) []byte {
	b := protocol.AppendControl(buffer, op, nil, nil)
	return b[:len(b)-protocol.TailSize]
}

// sealLarge completes a control record that beginLarge has started and whose body has been appended: it adds the tail,
// sets the size in the header and seals the frame.
func sealLarge(b []byte) protocol.Frame {
	f := protocol.Frame(append(b, make([]byte, protocol.TailSize)...))
	f.Header().SetSizes(0, uint32(len(f)-protocol.HeaderSize))
	f.Seal()
	return f
}

// Decode reads the body from src, which Input and the outputs then alias.
func (m *Record) Decode(src []byte) error {
	r := protocol.FieldsOf(src)
	*m = Record{Source: r.U64(), Serial: r.U64(), Session: r.U64(), Sequence: r.U64(), Opcode: protocol.ControlOpcode(r.U16()), Input: readBytes(&r)}
	for range r.Count(math.MaxInt32, MinTarget+4) {
		m.Outputs = append(m.Outputs, Output{ReadTarget(&r), readBytes(&r)})
	}
	m.Flow = readFlow(&r)
	known := m.Opcode == protocol.ControlNone || m.Opcode == protocol.ControlSettle || m.Opcode == protocol.ControlOffset || m.Opcode == protocol.ControlTxnID
	if !known || len(m.Input) > protocol.MaxControlBody {
		return badRequest("TXN record: its input is of an unknown kind or too large")
	}
	return r.Done("TXN record")
}

// InputOf extracts what a TXN record settles, as the SETTLE or OFFSET record that it would be outside a transaction, so
// that it can be applied in the same way. The result has the position and time of the TXN record. For a transaction
// without input it is a NOOP.
func InputOf(f protocol.Frame) (protocol.Frame, error) {
	var m Record
	if err := m.Decode(f.Body()); err != nil {
		return nil, err
	}
	return m.InputAt(f), nil
}

// InputAt is InputOf for a record that was decoded from f.
func (m *Record) InputAt(f protocol.Frame) protocol.Frame {
	input := protocol.Frame(protocol.AppendControl(nil, max(m.Opcode, protocol.ControlNoop), nil, m.Input))
	stamp := protocol.Stamp{Timestamp: f.Header().Timestamp(), Offset: f.Header().Offset(), Index: f.Index(), Term: f.Term()}
	stamp.Apply(input)
	return input
}

// Done says that a target needs no output up to a serial any more. The body of a TXN_DONE record is one or more of
// them.
//
//	target | serial u64
type Done struct {
	Target Target
	Serial uint64
}

// AppendDone appends as many TXN_DONE records as list needs, and returns their number.
func AppendDone(dst []byte, list []Done) (_ []byte, frames uint32) {
	var body []byte
	for i := range list {
		body = AppendU64(AppendTarget(body, list[i].Target), list[i].Serial)
		if i == len(list)-1 || len(body) > protocol.MaxControlBody/2 {
			dst, body, frames = protocol.AppendControl(dst, protocol.ControlTxnDone, nil, body), body[:0], frames+1
		}
	}
	return dst, frames
}

// DecodeDone calls f for each item in the body of a TXN_DONE record.
func DecodeDone(body []byte, f func(Done)) error {
	r := protocol.FieldsOf(body)
	for r.More() {
		f(Done{ReadTarget(&r), r.U64()})
	}
	return r.Done("TXN_DONE record")
}

// Source is the partition that decided a transaction.
type Source struct {
	Topic     uint64 // id
	Partition uint32
}

// Parcel is an output on its way to its target.
type Parcel struct {
	Serial uint64
	Frames []byte
}

// Delivery is consecutive parcels of one source for one target.
//
//	topic u64 | partition u32 | count u32 | count × ( serial u64 | size u32 | frames )
type Delivery struct {
	Source  Source
	Parcels []Parcel
}

// AppendParcels appends a count and the parcels.
func AppendParcels(dst []byte, list []Parcel) []byte {
	dst = AppendU32(dst, uint32(len(list)))
	for _, p := range list {
		dst = appendBytes(AppendU64(dst, p.Serial), p.Frames)
	}
	return dst
}

// ReadParcels reads what AppendParcels appended.
func ReadParcels(r *protocol.Fields) (list []Parcel) {
	for range r.Count(math.MaxInt32, 12) {
		list = append(list, Parcel{r.U64(), readBytes(r)})
	}
	return list
}

// AppendTo appends the delivery to dst.
func (m *Delivery) AppendTo(dst []byte) []byte {
	return AppendParcels(AppendU32(AppendU64(dst, m.Source.Topic), m.Source.Partition), m.Parcels)
}

// Decode reads a delivery and verifies its frames, which alias src.
func (m *Delivery) Decode(src []byte) error {
	r := protocol.FieldsOf(src)
	*m = Delivery{Source{r.U64(), r.U32()}, ReadParcels(&r)}
	for _, p := range m.Parcels {
		if err := p.verify(); err != nil {
			return err
		}
	}
	return r.Done("shares of transactions")
}

// verify checks the frames of a parcel that another node has sent.
func (p Parcel) verify() error {
	if IsMarker(p.Frames) {
		return verifyMarker(p.Frames)
	}
	// The steps of a chain have a sequence number, and only those without a delay have a ticket, so each is checked alone.
	for rest := p.Frames; ; {
		n, err := protocol.SizeStored(rest, protocol.MaxDataFrame)
		if err != nil || n == 0 || n > len(rest) {
			n = len(rest) // verify names the damage
		}
		_, err = verify(rest[:n], protocol.MaxMessageBytes, Unnumbered)
		rest = rest[n:]
		if err != nil || len(rest) == 0 {
			return err
		}
	}
}
