package model

import (
	"slices"
	"strings"
)

// Filter is the values of a header that a queue wants. Each is exact, or a prefix that ends in "*". A queue without
// values takes every message.
type Filter []string

// Matches reports whether the queue wants a message, given the values of all its headers with the filter's name.
func (f Filter) Matches(values []string) bool {
	if len(f) == 0 {
		return true
	}
	if len(values) == 0 {
		return false
	}
	return slices.ContainsFunc(f, func(pattern string) bool {
		if prefix, isPrefix := strings.CutSuffix(pattern, "*"); isPrefix {
			return strings.HasPrefix(values[0], prefix)
		}
		return values[0] == pattern
	})
}

// FilterChange is a request that sets or removes the filter of a queue.
type FilterChange struct {
	Call
	Filter Filter
}

// Filters is the history of a queue's filter.
type Filters struct {
	Initial Filter
	Changes []FilterChange // one after another
}

// Ever reports whether the queue may have had a filter.
func (h Filters) Ever() bool { return len(h.Initial) > 0 || len(h.Changes) > 0 }

// during returns the filters that may have been in force at some time of a period.
func (h Filters) during(p Period, c Conditions) []Filter {
	current := []Filter{h.Initial}
	var late []Filter // their requests may arrive at any time
	for _, change := range h.Changes {
		switch {
		case !change.PossibleBy(p.Until + c.Slack):
		case change.Outcome == Unknown:
			late = append(late, change.Filter)
		case change.DoneBefore(p.From): // a confirmed filter is in force, whichever node is cut off
			current = []Filter{change.Filter}
		default:
			current = append(current, change.Filter)
		}
	}
	return append(current, late...)
}

// verdicts returns what the queue may have done with a message that it examined within a period.
func (h Filters) verdicts(values []string, p Period, c Conditions) (mayTake, mayFilter bool) {
	for _, f := range h.during(p, c) {
		if f.Matches(values) {
			mayTake = true
		} else {
			mayFilter = true
		}
	}
	return mayTake, mayFilter
}
