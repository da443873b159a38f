package idtable

import (
	"encoding/binary"
	"errors"
	"slices"
)

// A snapshot is the entries, oldest first. That of an empty table is empty. Freed entries are left out, and those
// of a cancelled ticket are followed by its cancelMark.
//
//	ID hash 12 bytes | content hash u32 | position u64 | time i64
const snapshotEntry = 32

// AppendSnapshot appends the entries to dst, with shift added to their times. Nothing is pending.
func (t *Table) AppendSnapshot(dst []byte, shift int64) []byte {
	dst = slices.Grow(dst, t.Len()*snapshotEntry)
	for i := range t.count {
		e := t.entry(t.head + i)
		if e.position&freed != 0 {
			continue
		}
		dst = appendEntry(dst, e.Fingerprint, e.position&^Cancelled, e.at+shift)
		if e.position&Cancelled != 0 && (i+1 == t.count || t.entry(t.head+i+1).position != e.position) {
			dst = appendEntry(dst, cancelMark(e.position.Number()), e.position&^Cancelled, e.at+shift)
		}
	}
	return dst
}

func appendEntry(dst []byte, f Fingerprint, position Position, at int64) []byte {
	be := binary.BigEndian
	dst = be.AppendUint32(append(dst, f.id[:]...), f.content)
	return be.AppendUint64(be.AppendUint64(dst, uint64(position)), uint64(at))
}

// ReadSnapshot calls put for each entry of a snapshot, oldest first.
func ReadSnapshot(b []byte, put func(f Fingerprint, position Position, at int64)) error {
	if len(b)%snapshotEntry != 0 {
		return errors.New("idtable: the snapshot ends inside an entry")
	}
	be := binary.BigEndian
	for e := range slices.Chunk(b, snapshotEntry) {
		put(Fingerprint{[12]byte(e), be.Uint32(e[12:])}, Position(be.Uint64(e[16:])), int64(be.Uint64(e[24:])))
	}
	return nil
}
