package producerstate

import (
	"encoding/binary"
	"errors"
)

// A snapshot of a Table, the producers that were idle longest first:
//
//	claims u1, count u31 | spent u16 | count × ( id u64 | at u64 | claim u64 | epoch u16 | next u32 | n u8 | n × ( base u64 | first u32 | count u32 | kind u8 ) )
//
// Without the bit claims there is neither spent nor claim.
const (
	snapshotClaims   = 1 << 31
	snapshotProducer = 8 + 8 + 2 + 4 + 1 // bytes, without its claim and ranges
	snapshotRange    = 8 + 4 + 4 + 1     // bytes
)

// ErrSnapshot is wrapped by every error of Restore.
var ErrSnapshot = errors.New("dedupe: invalid snapshot")

// AppendSnapshot appends all producers to dst. No append may be in progress.
//
// Bounds: 6 bytes, plus 31 per producer and 17 for each of its ranges, of which it has at most
// protocol.RememberedBatches.
func (t *Table) AppendSnapshot(dst []byte) []byte {
	be := binary.BigEndian
	dst = be.AppendUint16(be.AppendUint32(dst, snapshotClaims|uint32(t.Remembered())), t.spent)
	for p := range t.idlestFirst {
		dst = be.AppendUint64(be.AppendUint64(be.AppendUint64(dst, p.id), p.at), p.claim)
		dst = be.AppendUint32(be.AppendUint16(dst, p.state.epoch), p.state.next)
		dst = append(dst, p.ranges)
		for _, s := range p.kept[:p.ranges] {
			dst = be.AppendUint32(be.AppendUint32(be.AppendUint64(dst, s.base), s.first), s.count)
			dst = append(dst, s.kind())
		}
	}
	return dst
}

// kind returns the type byte of a range in a snapshot: 0 for records of the stream, 1 for one scheduled batch, 2 for
// scheduled batches of one record each.
func (s *seqRange) kind() uint8 {
	switch {
	case s.each:
		return 2
	case s.ticket:
		return 1
	}
	return 0
}

// Restore reads what AppendSnapshot wrote into an empty table.
//
// Ownership: b is not kept. Bounds: those of the table, for any b. Errors: ErrSnapshot; the table is then unusable.
func (t *Table) Restore(b []byte) error {
	be := binary.BigEndian
	if len(b) < 4 {
		return ErrSnapshot
	}
	// The top bit of the count marks the longer format, which also has the spent epoch and each producer's claim.
	count, claims := be.Uint32(b), b[0]&0x80 != 0
	b = b[4:]
	if claims {
		if len(b) < 2 {
			return ErrSnapshot
		}
		t.spent = be.Uint16(b)
		b = b[2:]
	}
	// Each producer has its ID and time of last use, in the longer format its claim, then its epoch and next sequence,
	// and then its remembered ranges of sequences.
	for range count &^ snapshotClaims {
		head := snapshotProducer
		if claims {
			head += 8
		}
		if len(b) < head {
			return ErrSnapshot
		}
		p, claim := &producer{id: be.Uint64(b), at: be.Uint64(b[8:])}, uint64(0)
		b = b[16:]
		if claims {
			claim, b = be.Uint64(b), b[8:]
		}
		p.state, p.ranges = progress{epoch: be.Uint16(b), next: be.Uint32(b[2:])}, b[6]
		b = b[snapshotProducer-16:]
		if int(p.ranges) > len(p.kept) || len(b) < int(p.ranges)*snapshotRange || t.byID[p.id] != nil {
			return ErrSnapshot
		}
		for i := range p.ranges {
			p.kept[i] = seqRange{base: be.Uint64(b), first: be.Uint32(b[8:]), count: be.Uint32(b[12:]), ticket: b[16] != 0, each: b[16] == 2}
			b = b[snapshotRange:]
		}
		t.enter(p)
		t.touch(p, p.at)
		t.claimed(p, claim)
	}
	if len(b) > 0 {
		return ErrSnapshot
	}
	return nil
}
