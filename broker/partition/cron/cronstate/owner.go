package cronstate

import (
	"container/heap"

	"github.com/millrace-mq/millrace/protocol"
)

// Owners applies the rights and quotas of the users who own schedules. Its methods do not block.
type Owners interface {
	// Check returns why a user may not publish to a topic, or nil.
	Check(user, topic string) error
	// Charge is Check that also counts one message against the user's quotas. After an error nothing was counted.
	Charge(user, topic string, bytes uint64) error
}

// Bind sets the topic of the table, and who decides about its owners. A table with owners needs it before it is
// described or fired.
func (t *Table) Bind(topic string, owners Owners) { t.topic, t.owners = topic, owners }

// Reset removes all schedules, and keeps the topic and owners that Bind has set.
func (t *Table) Reset() { *t = Table{topic: t.topic, owners: t.owners} }

// checkOwner returns why the owner of a schedule may not publish, or nil.
func (t *Table) checkOwner(e *entry) error {
	if e.owner == "" {
		return nil
	}
	return t.owners.Check(e.owner, t.topic)
}

// chargeOwner counts the occurrence that is due against the quotas of the user who owns the schedule. If that user
// lacks the right or the quota, it postpones the occurrence to the next second and returns the refusal. A schedule
// without an owner is never refused.
func (t *Table) chargeOwner(e *entry, now int64) error {
	if e.owner == "" {
		return nil
	}
	if e.refusal = t.owners.Charge(e.owner, t.topic, uint64(MessageSize(&e.Spec)+protocol.MinFrame)); e.refusal != nil {
		e.postpone(now)
	}
	t.changed(e)
	return e.refusal
}

// postpone has the occurrence that is due tried again at the next second. Occurrences are due at whole seconds, and a
// retry between two would find the owner's quota used by a newer occurrence.
func (e *entry) postpone(now int64) { e.retry = (now/second + 1) * second }

// RetryNow lets the occurrences that chargeOwner has postponed be tried again at once. The caller uses it after the
// clock has jumped, since their retry times are then meaningless.
func (t *Table) RetryNow() {
	for _, e := range t.byDue {
		e.retry = 0
	}
	heap.Init(&t.byDue)
}
