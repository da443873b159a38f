package queue

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"
)

// AppendRunning appends what a snapshot lacks about the messages that handlers may still be running, or nothing if there
// is none of that: those that have ended but keep their keys, and those that newer ones have made outdated. Numbers are
// uvarints, the deadline is a varint, and lists begin with their count.
//
//	revoked leases × ( id | consumer | deadline | offsets × ( offset ) ) | outdated × ( offset | newer offset )
func (q *Queue) AppendRunning(dst []byte) []byte {
	revoked, replacedBy := q.revoked().leases, q.replacedBy()
	if len(revoked) == 0 && len(replacedBy) == 0 {
		return dst
	}
	dst = binary.AppendUvarint(dst, uint64(len(revoked)))
	for _, id := range slices.Sorted(maps.Keys(revoked)) {
		l := revoked[id]
		dst = binary.AppendUvarint(dst, id)
		dst = binary.AppendUvarint(dst, l.consumer)
		dst = binary.AppendVarint(dst, l.timer.deadline)
		dst = binary.AppendUvarint(dst, uint64(len(l.keys)))
		for _, kept := range l.keys {
			dst = binary.AppendUvarint(dst, kept.offset)
		}
	}
	dst = binary.AppendUvarint(dst, uint64(len(replacedBy)))
	for _, offset := range slices.Sorted(maps.Keys(replacedBy)) {
		dst = binary.AppendUvarint(dst, offset)
		dst = binary.AppendUvarint(dst, replacedBy[offset])
	}
	return dst
}

// RestoreRunning reads what AppendRunning has appended, into a queue that was just restored from its snapshot.
//
// Errors: ErrSnapshot.
func (q *Queue) RestoreRunning(src []byte) error {
	r := restorer{b: src, size: len(src)}
	var revoked revocations
	for range r.count(5) {
		id, consumer, deadline := r.number(math.MaxUint64), r.number(math.MaxUint64), r.time()
		for range r.count(1) {
			revoked.keep(revoked.leaseOf(id, consumer, deadline), keptKey{offset: r.number(maxOffset), unread: true})
		}
	}
	q.inheritRevoked(revoked)
	for range r.count(2) {
		offset, newer := r.number(maxOffset), r.number(maxOffset)
		q.scheduler().noteReplaced(offset, newer)
	}
	if len(r.b) > 0 {
		r.fail("trailing bytes")
	}
	return r.err
}
