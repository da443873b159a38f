package protocol

import "encoding/binary"

// RememberedBatches is the minimum number of a producer's batches that a partition tracks to detect duplicates.
// Batches appended in one run count as one, unless they are scheduled and have several records. A client must not
// have more than this many unacknowledged in a partition.
const RememberedBatches = 5

// MaxProducers is the number of producers that a partition tracks. Beyond it, the one idle longest is forgotten.
const MaxProducers = 10_000

// ACK flags in addition to AckTicket. A run that is partly a duplicate gets several ACKs, in order, each for a range
// of its batches:
//
//	run      │ batch │ batch │ batch │       sequences 0–9, 10–19, 20–29
//	ACK      │ duplicate,more│       │       20 records at their old offset, then 10 at a new one
const (
	// AckDuplicate: the records were already stored. Nothing was appended, and offset is their original one.
	AckDuplicate uint8 = 2
	// AckMore: another ACK of the same run follows.
	AckMore uint8 = 4
)

// SetAckFlags sets the flags of an ACK.
func (h *Header) SetAckFlags(flags uint8) { h[4] = flags }

// Producer returns the producer fields of the prelude; ok is false if there are none, or the frame HasIDs. first is
// the sequence of the first record; that of each further one is one more, modulo 2^32.
func (f Frame) Producer() (id uint64, epoch uint16, first uint32, ok bool) {
	p := f[HeaderSize+int(f.Header().KeySize()):]
	if p[1]&FlagProducer == 0 || marksIDs(p[PreludeSize:]) {
		return 0, 0, 0, false
	}
	p = p[PreludeSize:]
	return binary.BigEndian.Uint64(p), binary.BigEndian.Uint16(p[8:]), binary.BigEndian.Uint32(p[10:]), true
}

// ProducerInit requests an epoch that fences earlier ones in the handle's partition.
// With producerID 0 it returns a random ID and epoch 0, which a client may just as well choose itself.
//
//	producerID u64 | epoch u16 | claim u64
type ProducerInit struct {
	ProducerID uint64 // 0 = allocate a new unique id
	Epoch      uint16 // the client's previous epoch; 0 = none. The new one is higher
	Claim      uint64 // a unique value near the broker's time when the client started; FENCED if a later claim exists. 0 = none, then FENCED if a newer epoch exists
}

// AppendTo appends the message to dst.
func (m *ProducerInit) AppendTo(dst []byte) []byte {
	return appendU64(appendU16(appendU64(dst, m.ProducerID), m.Epoch), m.Claim)
}

// Decode reads the message from src.
func (m *ProducerInit) Decode(src []byte) error {
	c := cursor{b: src}
	*m = ProducerInit{ProducerID: c.u64(), Epoch: c.u16(), Claim: c.u64()}
	return c.done("PRODUCER_INIT")
}

// ProducerInitReply has the id and epoch for the following batches, which start with sequence 0.
//
//	producerID u64 | epoch u16
type ProducerInitReply struct {
	ProducerID uint64
	Epoch      uint16
}

// AppendTo appends the message to dst.
func (m *ProducerInitReply) AppendTo(dst []byte) []byte {
	return appendU16(appendU64(dst, m.ProducerID), m.Epoch)
}

// Decode reads the message from src.
func (m *ProducerInitReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = ProducerInitReply{ProducerID: c.u64(), Epoch: c.u16()}
	return c.done("PRODUCER_INIT reply")
}

// FeatureProducerClose in the reply to HELLO means that the broker answers OpProducerClose.
const FeatureProducerClose uint64 = 1 << 44

// OpProducerClose lets the handle's partition forget a producer, which makes room for another.
const OpProducerClose Opcode = 0x25

// ProducerClose says that a producer has ended, and that every attempt at each of its batches was answered. It has no
// effect on a producer whose epoch is above 0.
//
//	producerID u64
type ProducerClose struct {
	ProducerID uint64
}

// AppendTo appends the message to dst.
func (m *ProducerClose) AppendTo(dst []byte) []byte { return appendU64(dst, m.ProducerID) }

// Decode reads the message from src.
func (m *ProducerClose) Decode(src []byte) error {
	c := cursor{b: src}
	*m = ProducerClose{ProducerID: c.u64()}
	return c.done("PRODUCER_CLOSE")
}

// ProducerRecord is the body of a PRODUCER control record. After it, only this epoch or a newer one is accepted,
// starting with sequence 0. With the key "closed", the record removes the producer instead.
//
//	producerID u64 | epoch u16 | claim u64
type ProducerRecord struct {
	ProducerID uint64
	Epoch      uint16
	Claim      uint64 // of the request
}

// AppendTo appends the body to dst.
func (m *ProducerRecord) AppendTo(dst []byte) []byte {
	return appendU64(appendU16(appendU64(dst, m.ProducerID), m.Epoch), m.Claim)
}

// Decode reads the body from src.
func (m *ProducerRecord) Decode(src []byte) error {
	c := cursor{b: src}
	*m = ProducerRecord{ProducerID: c.u64(), Epoch: c.u16(), Claim: c.u64()}
	return c.done("PRODUCER record")
}
