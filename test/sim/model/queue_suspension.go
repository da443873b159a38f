package model

import (
	"slices"
	"time"
)

// The rules of queues that a broker suspends when it lacks the memory for a backlog.
const (
	SuspendedFair            = "fair"
	SuspendedIndependentKeys = "independent_keys"
	SuspendedLatest          = "latest"
	SuspendedPriorities      = "priorities"
)

// suspensionReported is for how long after its end the diagnosis still names a suspension.
const suspensionReported = 10 * time.Second

// Diagnosis is an answer that covered all partitions of a queue.
type Diagnosis struct {
	Call
	Suspended []string
	Account   Account
}

// checkSuspensions requires that a broker with enough memory suspends nothing.
func (r *replay) checkSuspensions() {
	for _, d := range r.Diagnoses {
		allowed := len(d.Suspended) == 0 || r.topic.ShortOfMemory
		r.verdict.Require(allowed, "queue/suspended", "queue %s has suspended %v at %v, although it has enough memory", r.Name, d.Suspended, d.End)
	}
}

// suspended reports whether one of the rules may have been suspended at some time from from to until. That is so unless
// the diagnosis has denied it.
func (r *replay) suspended(from, until time.Duration, rules ...string) bool {
	if !r.topic.ShortOfMemory {
		return false
	}
	slack := r.topic.Slack
	for _, d := range r.Diagnoses {
		named := slices.ContainsFunc(rules, func(rule string) bool { return slices.Contains(d.Suspended, rule) })
		if named && d.End+slack >= from {
			return true
		}
		if d.Start > until+slack {
			// A new leader does not know what the last one had suspended.
			return d.End+slack >= until+suspensionReported || r.topic.OutageBefore(d.End)
		}
	}
	return true
}
