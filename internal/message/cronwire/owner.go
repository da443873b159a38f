package cronwire

import "github.com/millrace-mq/millrace/protocol"

// The owner of a schedule is the first header of its Spec, in replies and in the log, so that version 0.2.0 can read the
// records and keeps the owner in its checkpoints. The header is left out of the schedule's messages.
const headerOwner = "x-cron-owner"

// WithOwner adds an owner to a checked definition. An empty owner is none.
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
