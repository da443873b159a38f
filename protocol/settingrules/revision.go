package settingrules

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// This file has the rule by which an older deployment of an application cannot undo the settings of a newer one.
// A request that declares a lower revision than its topic, queue or schedule has succeeds, and changes nothing.

// MaxRevision is the highest revision. JSON numbers are exact up to it.
const MaxRevision = 1 << 53

// RevisionComparison is the revision that a request declares, and the one in force. 0 is none.
type RevisionComparison struct{ Declared, InForce uint64 }

// CompareTopicRevision compares the settings of a request with those of its topic.
func CompareTopicRevision(declared, inForce protocol.TopicSettings) (c RevisionComparison) {
	c.Declared, _ = declared.Get(protocol.SettingTopicRevision)
	c.InForce, _ = inForce.Get(protocol.SettingTopicRevision)
	return c
}

// CompareQueueRevision compares the settings of a request with those of its queue.
func CompareQueueRevision(declared, inForce protocol.SubscriptionSettings) RevisionComparison {
	return RevisionComparison{declared.Get(protocol.SettingRevision), inForce.Get(protocol.SettingRevision)}
}

// HasRevision reports whether the settings of a queue or a topic name a revision. Such a declaration is complete,
// unless it repeats the revision in force.
func HasRevision(declared []protocol.Setting) bool {
	return slices.ContainsFunc(declared, func(s protocol.Setting) bool {
		isRevision := s.ID == protocol.SettingRevision || s.ID == protocol.SettingTopicRevision
		return isRevision && s.Value != 0
	})
}

// Outdated reports whether the request must have no effect. One without a revision is never outdated.
func (c RevisionComparison) Outdated() bool { return c.Declared != 0 && c.Declared < c.InForce }

// Repeats reports whether the request names the revision in force. It then changes only what it names, even if it is
// complete, because other programs and operators may have added settings since that revision was first declared.
func (c RevisionComparison) Repeats() bool { return c.Declared != 0 && c.Declared == c.InForce }

// Warning tells the sender of an outdated request that it had no effect. It is empty for any other.
func (c RevisionComparison) Warning() string {
	if !c.Outdated() {
		return ""
	}
	return fmt.Sprintf("revision %d changes nothing, because revision %d is in force; to apply it, give it a higher number", c.Declared, c.InForce)
}

// WorkerHint advises a worker that names other settings than its queue has. It is empty if neither has a revision.
// Otherwise the usual advice, a change without a number, would undo a newer deployment or be undone by an older one.
func (c RevisionComparison) WorkerHint() string {
	switch {
	case c.Declared != 0:
		return fmt.Sprintf("a worker does not change its queue, so declare revision %d before it starts, with Ensure, ensure_queue or ensureQueue", c.Declared)
	case c.InForce != 0:
		return fmt.Sprintf("the queue has revision %d; give the worker the revision of its own filter and settings, or leave those out", c.InForce)
	}
	return ""
}

// CheckRevision refuses a number that an application cannot declare. That includes 0, with which an old instance would remove
// the revision of a newer one.
func CheckRevision(declared uint64) error {
	if declared < 1 || declared > MaxRevision {
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("revision = %d: it must be from 1 to 2^53", declared), Setting: "revision"}
	}
	return nil
}
