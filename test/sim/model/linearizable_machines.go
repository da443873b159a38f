package model

// LeaseIn is a request that concerns one message of a queue.
type LeaseIn struct {
	Verb  LeaseVerb
	Lease uint64 // not for LeaseTake
}

// LeaseVerb is the kind of a request.
type LeaseVerb uint8

// The verbs.
const (
	LeaseTake   LeaseVerb = iota // lease the message
	LeaseAck                     // acknowledge it with a lease
	LeaseNack                    // reject it with a lease, which makes it ready again
	LeaseExpire                  // a lease's visibility timeout expired; not a request
)

// LeaseOut is the answer.
type LeaseOut struct {
	Lease uint64 // of LeaseTake; 0 = there was nothing
	Lost  bool   // of LeaseAck and LeaseNack: LEASE_LOST
}

// leaseState is one message of one queue.
type leaseState struct {
	holder uint64 // the lease that holds it; 0 = none
	acked  bool
}

// unknownLease is the holder after a LeaseTake whose answer was lost.
const unknownLease = 1<<64 - 1

// LeasedMessage is one message of one queue. At most one lease holds it at a time, only that lease can settle it, and
// an acked message never returns. A lease ends by a settlement or by a LeaseExpire, which the history must list.
var LeasedMessage Machine[leaseState, LeaseIn, LeaseOut] = func(s leaseState, in LeaseIn, out LeaseOut, answered bool) (leaseState, bool) {
	ready := s == leaseState{}
	holds := s == leaseState{holder: in.Lease}
	switch {
	case in.Verb == LeaseTake && !answered:
		return leaseState{holder: unknownLease}, ready
	case in.Verb == LeaseTake && out.Lease == 0:
		return s, !ready
	case in.Verb == LeaseTake:
		return leaseState{holder: out.Lease}, ready
	case answered && out.Lost:
		return s, !holds
	}
	return leaseState{acked: in.Verb == LeaseAck}, holds
}

// DedupeIn is a batch of an idempotent producer in one partition.
type DedupeIn struct {
	Epoch    uint16
	Sequence uint32 // of its first message
	Count    uint32
}

// DedupeOut is the answer.
type DedupeOut struct {
	Offset    uint64
	Duplicate bool
	Fenced    bool
	Gap       bool // OUT_OF_SEQUENCE
}

// dedupeState is the last batch that a partition has taken from its only producer.
type dedupeState struct {
	last   DedupeIn // its Count is 0 before the first batch
	offset uint64
}

// IdempotentProducer waits for each answer before it sends the next batch, and may resend an unanswered one. A batch
// enters the log once, a resent batch gets its original offset, a gap is refused, and a newer epoch fences the older.
var IdempotentProducer Machine[dedupeState, DedupeIn, DedupeOut] = func(s dedupeState, in DedupeIn, out DedupeOut, answered bool) (dedupeState, bool) {
	sameEpoch := in.Epoch == s.last.Epoch
	expected := uint32(0)
	if sameEpoch {
		expected = s.last.Sequence + s.last.Count
	}
	var want DedupeOut
	switch {
	case in.Epoch < s.last.Epoch:
		want.Fenced = true
	case sameEpoch && s.last.Count > 0 && in.Sequence == s.last.Sequence:
		want = DedupeOut{Offset: s.offset, Duplicate: true}
	case in.Sequence != expected:
		want.Gap = true
	default:
		want.Offset = s.offset + uint64(s.last.Count)
		s = dedupeState{last: in, offset: want.Offset}
	}
	return s, !answered || out == want
}
