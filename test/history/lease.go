package history

// LeaseIn is a request that concerns one message of a queue.
type LeaseIn struct {
	Verb  LeaseVerb
	Lease uint64 // for Ack, Nack and Expire
}

// LeaseVerb is the kind of a request.
type LeaseVerb uint8

// The verbs.
const (
	Take    LeaseVerb = iota // lease the message
	Ack                      // acknowledge it with a lease
	Nack                     // reject it with a lease, which makes it ready again
	Expire                   // a lease's visibility timeout expired; not a request
	Restart                  // the broker restarted; leases may be lost
)

// LeaseOut is the answer.
type LeaseOut struct {
	Lease uint64 // of Take; 0 = there was nothing
	Lost  bool   // of Ack and Nack: LEASE_LOST
}

// LeaseState is one message of one queue.
type LeaseState struct {
	Holder uint64 // the lease that holds it; 0 = ready
	Acked  bool
}

// Lease is the model of one message of one queue. At most one lease holds it at a time, only that lease can settle it,
// and an acked message never returns. A lease ends by a settlement or by an Expire, which the history must list. An
// Expire with NoReturn may have happened at any time from Invoked on.
var Lease = Model[LeaseState, LeaseIn, LeaseOut]{
	Step: func(s LeaseState, in LeaseIn, out LeaseOut, known bool) []LeaseState {
		switch in.Verb {
		case Take:
			switch {
			case known && out.Lease == 0:
				return only(s, s.Acked || s.Holder != 0)
			case s.Acked || s.Holder != 0:
				return nil
			case !known: // the answer was lost, so no client knows the lease
				return []LeaseState{{Holder: unknownLease}}
			}
			return []LeaseState{{Holder: out.Lease}}
		case Ack, Nack:
			holds := s.Holder == in.Lease && !s.Acked
			if known && out.Lost {
				return only(s, !holds)
			}
			if !holds {
				return only(s, !known)
			}
			return []LeaseState{{Acked: in.Verb == Ack}}
		case Expire:
			return only(LeaseState{}, s.Holder == in.Lease && !s.Acked)
		case Restart:
			if s.Acked {
				return []LeaseState{s}
			}
			return []LeaseState{s, {}}
		}
		return nil
	},
}

// unknownLease is the holder after a Take whose answer was lost.
const unknownLease = 1<<64 - 1

// only returns s as the one possible next state if when is true, and otherwise no state, which means that the answer is
// impossible.
func only(s LeaseState, when bool) []LeaseState {
	if when {
		return []LeaseState{s}
	}
	return nil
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

// DedupeState is what a partition remembers of a producer that has at most one unanswered batch, and where its log
// ends.
type DedupeState struct {
	Epoch      uint16
	Next       uint32 // sequence that is expected
	Last       uint32 // first sequence of the batch that was taken last
	LastOffset uint64
	Any        bool // there is such a batch
	End        uint64
}

// Dedupe is the model of an idempotent producer that waits for each answer before it sends the next batch, and may
// resend an unanswered one. A batch enters the log once, a resent batch gets its original offset, a gap is refused, and
// a newer epoch fences the older.
var Dedupe = Model[DedupeState, DedupeIn, DedupeOut]{
	Step: func(s DedupeState, in DedupeIn, out DedupeOut, known bool) []DedupeState {
		want, next := DedupeOut{}, s
		switch {
		case in.Epoch < s.Epoch:
			want.Fenced = true
		case in.Epoch == s.Epoch && s.Any && in.Sequence == s.Last:
			want = DedupeOut{Offset: s.LastOffset, Duplicate: true}
		case in.Epoch > s.Epoch && in.Sequence != 0, in.Epoch == s.Epoch && in.Sequence != s.Next:
			want.Gap = true
		default:
			want.Offset = s.End
			next = DedupeState{Epoch: in.Epoch, Next: in.Sequence + in.Count, Last: in.Sequence, LastOffset: s.End, Any: true, End: s.End + uint64(in.Count)}
		}
		if known && out != want {
			return nil
		}
		return []DedupeState{next}
	},
}
