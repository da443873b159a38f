package idstate

import (
	"encoding/binary"
	"errors"
	"slices"
)

// SnapshotEntryBytes is the size of an entry in a snapshot, which is the entries, oldest first. Freed entries are left
// out, and those of a cancelled ticket are followed by its cancelMark.
//
//	ID hash 12 bytes | content hash u32 | position u64 | time i64
const SnapshotEntryBytes = 32

// AppendSnapshot appends all entries to dst in the format of a whole snapshot, with shift added to their times. The
// format has no flag for a cancellation, so the entries of a cancelled ticket are followed by its cancelMark, and freed
// entries are left out. It must not be called while IDs are pending.
func (t *Table) AppendSnapshot(dst []byte, shift int64) []byte {
	dst = slices.Grow(dst, t.Len()*SnapshotEntryBytes)
	for n := t.entries.head; n != t.entries.end(); n++ {
		position := t.entries.position(n)
		if position&freed != 0 {
			continue
		}
		at := t.entries.time(n) + shift
		dst = appendEntry(dst, *t.entries.fingerprint(n), position&^Cancelled, at)
		if position&Cancelled != 0 && (n+1 == t.entries.end() || t.entries.position(n+1) != position) {
			dst = appendEntry(dst, cancelMark(position.Number()), position&^Cancelled, at)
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
	if len(b)%SnapshotEntryBytes != 0 {
		return errors.New("idtable: the snapshot ends inside an entry")
	}
	be := binary.BigEndian
	for e := range slices.Chunk(b, SnapshotEntryBytes) {
		put(Fingerprint{ID(e), be.Uint32(e[12:])}, Position(be.Uint64(e[16:])), int64(be.Uint64(e[24:])))
	}
	return nil
}
