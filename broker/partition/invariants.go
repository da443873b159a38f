package partition

import "github.com/millrace-mq/millrace/internal/invariants"

// checkInvariants asserts, when invariants are enabled, that the state is consistent before its lock is released. In
// particular every change must have been appended, or a replay of the log would give another state. A broken state is
// exempt, because it waits for a rebuild.
func (st *state) checkInvariants() {
	invariants.Assert(st.saved.Older <= st.saved.Index, "the older checkpoint is ahead of the newer one")
	if st.broken != nil {
		return
	}
	invariants.Assert(len(st.record.Items) == 0, "a queue has changed, but its decisions were not encoded")
	invariants.Assert(len(st.out) == 0, "control records were encoded, but not appended")
}

// checkInvariants asserts, when invariants are enabled, that a changed queue is consistent before the state's lock is
// released: its offsets are in order, and each message is counted in exactly one state. A removed queue and a broken
// state are no longer kept up to date, and are exempt.
func (q *queueState) checkInvariants() {
	invariants.Assert(0 <= q.turns && q.turns <= len(q.consumers)+q.observers, "a turn belongs to no consumer")
	if q.removed || q.state.broken != nil {
		return
	}
	invariants.Assert(q.state.has(q), "a queue is in use after it was replaced")
	start, floor, end := q.machine.Start(), q.machine.Floor(), q.machine.End()
	invariants.Assert(start <= floor && floor <= end, "the floor is outside the queue")
	c := q.machine.Counts()
	unsettled := c.Ready + c.Leased + c.Retrying
	invariants.Assert(c.Accepted == unsettled+c.Acked+c.Dead+c.Expired, "a message is counted twice, or not at all")
	invariants.Assert(unsettled <= end-floor, "more messages are unsettled than lie above the floor")
}

// checkLocked notices a *state that was kept after its Unlock, which the compiler cannot.
func (st *state) checkLocked() {
	invariants.Assert(st.part.state.TryLock() == nil, "the state is used without its lock")
}

func (st *state) has(q *queueState) bool { return st.queues[q.generation] == q }
