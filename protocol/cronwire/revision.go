package cronwire

import (
	"strconv"
	"strings"
)

// Declaration sets or removes a recurring schedule of the topic in the key, unless that has a higher revision.
//
//wire:message name=CronDeclaration,label=CRON_DECLARE
type Declaration struct {
	Spec     Spec   // only its name counts for a removal
	Revision uint64 // from 1 to 2^53
	Remove   bool   // the name keeps the revision, so that a lower one cannot create the schedule again
}

// DeclareReply is what CRON_DECLARE did.
//
//wire:message name=CronDeclareReply,label=CRON_DECLARE reply
type DeclareReply struct {
	Revision uint64 // in force; if it is higher than the declared one, nothing has changed
	Created  bool
	Changed  bool
	Info     Info // has only a name if the schedule is removed
}

// revisionMark precedes the revision at the end of a stored expression. No valid expression contains it.
const revisionMark = "\x00"

// WithRevision adds a revision to the result of ToStored. 0 is none.
func WithRevision(spec Spec, revision uint64) Spec {
	if revision != 0 {
		spec.Expression += revisionMark + strconv.FormatUint(revision, 10)
	}
	return spec
}

// SplitRevision undoes WithRevision.
func SplitRevision(stored Spec) (spec Spec, revision uint64) {
	expression, number, _ := strings.Cut(stored.Expression, revisionMark)
	if number == "" {
		return stored, 0
	}
	revision, err := strconv.ParseUint(number, 10, 64)
	if err != nil { // the expression is then reported as invalid
		return stored, 0
	}
	stored.Expression = expression
	return stored, revision
}
