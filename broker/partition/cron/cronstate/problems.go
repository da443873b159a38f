package cronstate

import (
	"cmp"

	"github.com/millrace-mq/millrace/protocol"
)

// reviewBatch bounds the schedules that one call of Review handles.
const reviewBatch = 1024

// recount notes that a schedule may have gained or lost a problem, so that the next call of Counts examines it.
func (t *Table) recount(e *entry) {
	if !e.uncounted {
		e.uncounted = true
		t.uncounted = append(t.uncounted, e)
	}
}

// Counts returns the number of schedules, and how many of them are blocked, which means that a problem keeps them from
// publishing. To stay cheap for a large table, it examines only the schedules that recount has noted since the last
// call.
func (t *Table) Counts(now int64) (schedules, blocked int) {
	for _, e := range t.uncounted {
		e.uncounted = false
		t.setBlocked(e, !e.Removed && !e.tombstone && t.problem(e, now) != "")
	}
	t.uncounted = nil
	return t.Len() - t.tombstones, t.blocked
}

// setBlocked marks a schedule as blocked or not, and keeps the table's count of blocked schedules.
func (t *Table) setBlocked(e *entry, blocked bool) {
	switch {
	case blocked && !e.blocked:
		t.blocked++
	case !blocked && e.blocked:
		t.blocked--
	}
	e.blocked = blocked
}

// Review has Counts examine schedules again although they have not changed, because a problem can also come from an
// owner's rights or from the clock. It handles up to reviewBatch schedules after a name, and returns the name from
// which to continue, or "" at the end. It also returns those of their values that the present schema has not validated.
func (t *Table) Review(after string) (next string, unvalidated []Value) {
	n := 0
	for e := range t.byName.after(after) {
		t.recount(e)
		unvalidated = t.appendUnvalidated(unvalidated, e)
		if n++; n == reviewBatch {
			return e.Spec.Name, unvalidated
		}
	}
	return "", unvalidated
}

// problem returns why the schedule does not publish, for its user, or "" if nothing is wrong. The cause is a definition
// that cannot be parsed, a partition that refuses the message, an owner without the right or quota, a value that
// violates the schema, or a clock that was set back.
func (t *Table) problem(e *entry, now int64) string {
	switch refusal := cmp.Or(t.checkOwner(e), t.violation(e), e.refusal); {
	case e.invalid != nil:
		return e.invalid.Error()
	case e.pending != nil && e.pending.refused:
		return t.pendingLists[e.pending.Partition].refusal
	case refusal != nil && !e.Paused:
		return protocol.AsError(refusal).Text()
	case e.After > uint64(now+int64(Grace)):
		return "the clock was set back, and nothing fires until " + formatTime(e.After) + "; delete and recreate the schedule to start from now"
	}
	return ""
}
