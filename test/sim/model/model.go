// Package model is the reference model of the simulation. It states the rules of the manual, and decides whether a
// history of calls and answers obeys them.
//
// It imports nothing from millrace, so that it cannot share a mistake with the broker. All times count from the start
// of the run.
package model

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// Never is later than every time.
const Never = time.Duration(math.MaxInt64 / 2)

// Rule names a rule of the manual, such as "queue/backoff".
type Rule string

// Violation is a broken rule.
type Violation struct {
	Rule Rule
	Text string
}

// String returns the rule and the text.
func (v Violation) String() string { return fmt.Sprintf("%s: %s", v.Rule, v.Text) }

// Verdict collects violations.
type Verdict []Violation

// Require adds a violation unless the rule holds.
func (v *Verdict) Require(holds bool, rule Rule, format string, args ...any) {
	if !holds {
		*v = append(*v, Violation{rule, fmt.Sprintf(format, args...)})
	}
}

// Describe returns the first violation of each rule.
func (v Verdict) Describe() string {
	var lines []string
	shown := map[Rule]bool{}
	for _, violation := range v {
		if !shown[violation.Rule] {
			shown[violation.Rule] = true
			lines = append(lines, "VIOLATION "+violation.String())
		}
	}
	if len(v) > len(lines) {
		lines = append(lines, fmt.Sprintf("and %d more", len(v)-len(lines)))
	}
	return strings.Join(lines, "\n")
}

// Outcome is what a client was told about a request.
type Outcome uint8

// The outcomes.
const (
	Unknown Outcome = iota // it may have taken effect, or may still do so
	Done                   // it took effect
	Refused                // it had no effect, and cannot have one later
)

// String names the outcome.
func (o Outcome) String() string { return [...]string{"unknown", "done", "refused"}[o] }

// Call is one request of a client.
type Call struct {
	Start, End time.Duration
	Outcome    Outcome
	MayRepeat  bool // the client may have sent it more than once
}

// DoneBefore reports whether the request was confirmed before t.
func (c Call) DoneBefore(t time.Duration) bool { return c.Outcome == Done && c.End < t }

// PossibleBy reports whether the request may have taken effect by t.
func (c Call) PossibleBy(t time.Duration) bool { return c.Outcome != Refused && c.Start <= t }

// AllowsCount reports whether a request that takes effect at most once can have had n effects.
func (c Call) AllowsCount(n int) bool {
	switch c.Outcome {
	case Done:
		return n == 1
	case Refused:
		return n == 0
	}
	return n <= 1
}

// Conditions are the faults of a run, as far as they weaken a rule.
type Conditions struct {
	FirstFault time.Duration   // when a node, link or client first failed; Never if none did
	Outages    []Period        // the faults of nodes and links, each until they were healed
	Restarts   []time.Duration // when a node started while none was running
	Slack      time.Duration   // how far wrong clocks and slow disks can shift a time that a broker records
	Stalls     time.Duration   // the part of Slack that makes things late, and nothing early
	Faults     []string        // the names of the faults of nodes and links so far
}

// Had reports whether one of the named faults has happened.
func (c Conditions) Had(names ...string) bool {
	return slices.ContainsFunc(c.Faults, func(name string) bool { return slices.Contains(names, name) })
}

// Calm reports whether what happened at t was complete before the first fault.
func (c Conditions) Calm(t time.Duration) bool { return t+c.Slack+time.Second < c.FirstFault }

// recoveryTime is how long after an outage the nodes may still be electing leaders and comparing clocks.
const recoveryTime = 5 * time.Second

// Healthy reports whether no node or link was failing at t, or had just been.
func (c Conditions) Healthy(t time.Duration) bool {
	for _, outage := range c.Outages {
		if outage.From <= t+c.Slack && t-c.Slack <= outage.Until+recoveryTime {
			return false
		}
	}
	return true
}

// OutageBefore reports whether a node or link had failed by t.
func (c Conditions) OutageBefore(t time.Duration) bool {
	return len(c.Outages) > 0 && c.Outages[0].From <= t+c.Slack
}

// outagesBetween counts the outages that overlap a period.
func (c Conditions) outagesBetween(from, until time.Duration) (n int) {
	for _, outage := range c.Outages {
		if outage.From <= until && outage.Until >= from {
			n++
		}
	}
	return n
}

// Period is a stretch of time.
type Period struct{ From, Until time.Duration }

// Address is the place of a message in its topic.
type Address struct {
	Partition uint32
	Offset    uint64
}

// String returns partition@offset.
func (a Address) String() string { return fmt.Sprintf("%d@%d", a.Partition, a.Offset) }
