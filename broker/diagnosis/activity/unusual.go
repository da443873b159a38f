package activity

import (
	"cmp"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/display"
)

// lineSet has one bit for each Line.
type lineSet uint64

func setOf(lines ...Line) (set lineSet) {
	for _, line := range lines {
		set |= 1 << line
	}
	return set
}

// The lines that a clause about failures, deaths or snoozes speaks for.
var (
	failureLines = setOf(DeliveryFailed, LeaseLost, WaitsForRetry)
	deathLines   = setOf(DeliveryDied, WaitsForLetter, JobDead)
	snoozeLines  = setOf(DeliverySnoozed, WaitsSnoozed)
)

// accountNeedsAttention reports whether a line has reached its threshold.
func (e *evidence) accountNeedsAttention() bool {
	for line := range Lines {
		if e.Account.Counts.needsAttention(line) {
			return true
		}
	}
	return false
}

// unusualClauses names each unusual line of the account that the sentence has not explained. So an incident for which
// there is no finding is still in the diagnosis. Lines that need attention come first.
func (e *evidence) unusualClauses() (clauses []string) {
	c := &e.Account.Counts
	// Delays explain why no job arrives. Beside other work they are of no interest.
	seemsIdle := e.backlog() == 0 && c.total(entered) == 0
	var lines []Line
	for line := range Lines {
		if (c.isUnusual(line) || c.isNotable(line) && seemsIdle) && e.explained&setOf(line) == 0 {
			lines = append(lines, line)
		}
	}
	rank := func(line Line) int {
		if c.needsAttention(line) {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(lines, func(a, b Line) int { return cmp.Compare(rank(a), rank(b)) })

	// Lines below Events count what happened in the last minute, and the others describe the present.
	var events, states []string
	for _, line := range lines {
		if line < Events {
			events = append(events, e.describe(line))
		} else {
			states = append(states, e.describe(line))
		}
	}
	if len(events) > 0 {
		clauses = append(clauses, "in the last minute, "+enumerate(events))
	}
	if len(states) > 0 {
		clauses = append(clauses, enumerate(states))
	}
	// The clause with the most important line comes first.
	if len(lines) > 0 && lines[0] >= Events {
		slices.Reverse(clauses)
	}
	return clauses
}

// describe puts one counter of the account into words, with its share of the whole and an example where there is one.
func (e *evidence) describe(line Line) string {
	a, spec := &e.Account, &lineSpecs[line]
	n := a.Counts[line]
	var details []string
	if share := a.Counts.share(line); share > 0 {
		details = append(details, percent(share))
	}
	if line == DelayedBatches && a.NextDue >= Window {
		details = append(details, "none within "+span(a.NextDue.Seconds()))
	}
	if line == ResultDropped && a.Dropped != nil {
		example := "for example that of " + e.name(a.Dropped)
		if e.Readable && a.Dropped.Error != "" {
			example += ": " + a.Dropped.Error
		}
		details = append(details, example)
	}
	text := grouped(n) + " " + display.Plural(n, spec.one, spec.many)
	if len(details) > 0 {
		text += " (" + strings.Join(details, ", ") + ")"
	}
	return text
}

// enumerate joins items as in "a, b and c".
func enumerate(items []string) string {
	last := len(items) - 1
	if last == 0 {
		return items[0]
	}
	return strings.Join(items[:last], ", ") + " and " + items[last]
}
