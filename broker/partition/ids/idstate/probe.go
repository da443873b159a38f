package idstate

import (
	"encoding/binary"
	"iter"
)

// ID is the hash of a message's ID.
type ID [12]byte

// Probe is a message that is looked up in a table. Its original may have been entered with either form of the
// fingerprint.
type Probe struct {
	Fingerprint  // the form that is entered if the message is new
	otherContent uint32
}

// ProbeOf returns the probe for two fingerprints of one message.
func ProbeOf(entered, other Fingerprint) Probe { return Probe{entered, other.content} }

// ID returns the hash of the message's ID.
func (f Fingerprint) ID() ID { return f.id }

// ProbeBytes is the size of an encoded Probe.
//
//	ID hash 12 bytes | content hash u32 | the other content hash u32
const ProbeBytes = 20

// AppendTo appends the encoded probe to dst.
func (p Probe) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, p.id[:]...), p.content)
	return binary.BigEndian.AppendUint32(dst, p.otherContent)
}

// Probes decodes a sequence of probes, and yields each with its number.
func Probes(b []byte) iter.Seq2[int, Probe] {
	return func(yield func(int, Probe) bool) {
		for i := range len(b) / ProbeBytes {
			e := b[i*ProbeBytes:]
			f := Fingerprint{ID(e), binary.BigEndian.Uint32(e[12:])}
			if !yield(i, Probe{f, binary.BigEndian.Uint32(e[16:])}) {
				return
			}
		}
	}
}
