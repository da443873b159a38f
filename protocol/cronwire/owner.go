package cronwire

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// The owner of a schedule is the first header of its Spec, in replies and in the log. The header is left out of the
// schedule's messages.
const headerOwner = "x-cron-owner"

// WithOwner returns a checked definition with its owner added as the first header. An empty owner means none, and
// usually adds nothing. If the user's own first header has that name, an empty one is added all the same, so that
// SplitOwner does not take the user's header for the owner.
func WithOwner(spec Spec, owner string) Spec {
	if name, _, _, _ := protocol.Headers(spec.Headers).Next(); owner == "" && string(name) != headerOwner {
		return spec
	}
	first, _ := protocol.Headers(nil).Append(headerOwner, []byte(owner)) // a user's name is short
	spec.Headers = string(first) + spec.Headers
	return spec
}

// SplitOwner undoes WithOwner.
func SplitOwner(stored Spec) (spec Spec, owner string) {
	name, value, rest, _ := protocol.Headers(stored.Headers).Next()
	if string(name) != headerOwner {
		return stored, ""
	}
	stored.Headers = string(rest)
	return stored, string(value)
}

// ownedMark ends the stored expression of a schedule that has an owner. Schedules that version 0.2.0 stored
// lack it, so a user's header in one of them names no owner.
const ownedMark = " "

// ToStored returns a normalized definition in the form in which it is stored, which includes its owner: as the first
// header, and with ownedMark after the expression. Without an owner it is unchanged.
func ToStored(spec Spec, owner string) Spec {
	if owner == "" {
		return spec
	}
	spec.Expression += ownedMark
	return WithOwner(spec, owner)
}

// FromStored undoes ToStored and WithRevision.
func FromStored(stored Spec) (spec Spec, owner string) {
	stored, _ = SplitRevision(stored)
	var owned bool
	if stored.Expression, owned = strings.CutSuffix(stored.Expression, ownedMark); !owned {
		return stored, ""
	}
	return SplitOwner(stored)
}
