package jobwire

// This file derives the lease ID with which a consumer takes back a message whose lease ran out while it could
// not reach the broker.
//
// A SETTLE item for one message with such an ID first leases the message under that ID, unless another consumer has
// taken it. The consumer thus knows its new lease without a response that names it, and a broker that does not know the
// rule answers LEASE_LOST.
//
// The upper 16 bits of an ID are a term, and the others a sequence number that is unique in the queue's partition. The
// derived ID keeps that number, and replaces the term with six set bits and the low ten bits of the offset. Those differ
// for all messages of one lease, which has at most 1,024.

const (
	sequenceBits = 48
	offsetMask   = 1<<10 - 1
	marker       = 0xFFFF &^ offsetMask
)

// LeaseSequence returns the sequence number of a lease, which its derived IDs share.
func LeaseSequence(lease uint64) uint64 { return lease & (1<<sequenceBits - 1) }

// ReclaimLease returns the ID that reclaims a message of a lease. For such an ID it returns the same one.
func ReclaimLease(lease, offset uint64) uint64 {
	return (marker|offset&offsetMask)<<sequenceBits | LeaseSequence(lease)
}

// IsReclaimLease reports whether lease is an ID that reclaims the message at offset.
func IsReclaimLease(lease, offset uint64) bool { return lease == ReclaimLease(lease, offset) }
