package model

import (
	"slices"
	"time"
)

// missedAfter is how late an occurrence must be for the schedule's policy to apply.
const missedAfter = time.Minute

// Schedule is the history of a recurring schedule with an interval.
type Schedule struct {
	Name   string
	Every  time.Duration
	Phase  time.Duration // the first multiple of Every since 1970 in the run
	Missed string        // the policy: latest, all or skip

	Definition Register[int] // the number in its message; 0 = it does not exist
	Paused     Register[bool]
	Blocked    bool // its topic refuses messages for a while

	Occurrences []Occurrence  // in the order of the log
	Until       time.Duration // what was due before this time has had the time to be published
}

// Occurrence is a message of a schedule.
type Occurrence struct {
	Time       time.Duration // x-cron-time
	Skipped    int           // x-cron-skipped
	Definition int
	Stored     time.Duration // by the broker's clock
	Seen       time.Duration // by a reader
}

// Check applies the rules of recurring schedules.
func (s *Schedule) Check(c Conditions) (v Verdict) {
	for i, o := range s.Occurrences {
		v.Require((o.Time-s.Phase)%s.Every == 0, "cron/time", "%s fires for %v", s.Name, o.Time)
		v.Require(o.Stored >= o.Time-c.Slack && o.Seen >= o.Time-c.Slack, "cron/early", "%s fires early: %+v", s.Name, o)
		late := o.Stored > o.Time+c.Slack+time.Second
		v.Require(!late || s.Blocked || !c.Calm(o.Stored), "cron/late", "%s fires late without a fault: %+v", s.Name, o)

		due := Look{Since: o.Time - c.Slack, At: o.Time + c.Slack}
		v.Require(slices.Contains(s.Paused.Possible(due), false), "cron/paused", "%s fires during a pause: %+v", s.Name, o)
		v.Require(!s.Definition.Certain(due, 0), "cron/deleted", "%s fires while it does not exist: %+v", s.Name, o)
		definitions := s.Definition.Possible(Look{Since: due.Since, At: o.Seen})
		v.Require(slices.Contains(definitions, o.Definition), "cron/message", "%s fires %+v, but is one of %v", s.Name, o, definitions)
		if i > 0 {
			s.checkSequence(&v, s.Occurrences[i-1], o, c)
		}
	}
	s.checkComplete(&v, c)
	v = append(v, s.Definition.Check("cron/definition", s.Name)...)
	return append(v, s.Paused.Check("cron/definition", "the pause of "+s.Name)...)
}

// checkSequence checks two consecutive messages.
func (s *Schedule) checkSequence(v *Verdict, before, o Occurrence, c Conditions) {
	// A schedule that is created again starts from the clock, which may have been set back.
	mayBeNew := slices.Contains(s.Definition.Possible(Look{Since: before.Time - c.Slack, At: o.Seen}), 0)
	mayRepeat := mayBeNew && o.Definition != before.Definition && !c.Calm(o.Seen)
	v.Require(o.Time > before.Time || mayRepeat, "cron/once", "%s fires for %v after %v", s.Name, o.Time, before.Time)
	if !s.runs(before.Time-c.Slack, o.Seen) {
		return
	}
	gap := int((o.Time-before.Time)/s.Every) - 1
	v.Require(o.Skipped == gap, "cron/skipped", "%s skips %d occurrences, but reports %+v", s.Name, gap, o)
	const mostMissed = 100 // that the policy all publishes
	allLate := o.Stored-o.Time+c.Slack >= (mostMissed-1)*s.Every
	v.Require(gap <= 0 || s.Missed != "all" || allLate, "cron/missed", "%s skips %d occurrences before %+v", s.Name, gap, o)
	// The occurrence was chosen after the one before it was published. A newer one was due by then.
	wasMissed := before.Stored-o.Time > missedAfter+c.Slack
	v.Require(!wasMissed || s.Missed == "all", "cron/missed", "%s publishes the missed %+v", s.Name, o)
}

// runs reports whether the schedule certainly existed, unchanged and without a pause, for a time.
func (s *Schedule) runs(from, to time.Duration) bool {
	l := Look{Since: from, At: to}
	definitions := s.Definition.Possible(l)
	return len(definitions) == 1 && definitions[0] != 0 && s.Paused.Certain(l, false)
}

// checkComplete requires every occurrence that was not missed, and that no change can have prevented.
func (s *Schedule) checkComplete(v *Verdict, c Conditions) {
	for t := s.Phase; t+c.Slack < s.Until; t += s.Every {
		// It would have been published by the time that the next message was stored.
		by := s.Until
		next := slices.IndexFunc(s.Occurrences, func(o Occurrence) bool { return o.Time >= t })
		if next >= 0 {
			by = s.Occurrences[next].Stored + c.Slack
		}
		if c.Calm(t) && !s.Blocked {
			by = t + c.Slack + time.Second
		}
		published := slices.ContainsFunc(s.Occurrences, func(o Occurrence) bool { return o.Time == t })
		missed := next >= 0 && by-t > missedAfter
		v.Require(published || missed || !s.runs(t-c.Slack, by), "cron/complete", "%s does not fire for %v", s.Name, t)
	}
}
