// Package cronstate is the state machine of recurring schedules. A Schedule computes the occurrences of an expression, and
// a Table holds the schedules of one topic and decides which occurrence fires next. Neither reads a clock.
package cronstate

import (
	"math"
	"math/bits"
	"time"
)

// Never is the time of an occurrence that does not exist. Times are ns since 1970.
const Never = math.MaxInt64

const (
	second = int64(time.Second)

	// lastDay is the bit of Schedule.days for the last day of the month.
	lastDay  = 0
	allHours = 1<<24 - 1
	// searchYears covers the longest wait for a date: 29 February, across a century that is not a leap year.
	searchYears = 9
)

// set has a bit for each value of a field.
type set uint64

func (s set) has(v int) bool { return s&(1<<v) != 0 }

// from returns the first value at or after v; 64 if there is none.
func (s set) from(v int) int { return bits.TrailingZeros64(uint64(s) >> v << v) }

// Schedule is a parsed expression. It is immutable.
type Schedule struct {
	expression string // without a zone prefix and with single spaces
	zone       *time.Location

	every int64 // seconds; 0 = the fields apply

	minutes, hours, days, months, weekdays set
	either                                 bool // both day fields are restricted, so a day needs to match only one
	periodic                               bool // the minute field is an interval that spans the hour, as */5
}

// Zone is the time zone of the fields.
func (s *Schedule) Zone() *time.Location { return s.zone }

// Next returns the first occurrence after a time that is not before 1970, or Never.
//
// An interval fires at its multiples since 1970. Fields that match every hour follow elapsed time through a change of
// the zone's offset. Other fields name times of day: one that the change skips fires at the moment of the change, and
// one that it repeats fires the first time only, unless the minute field is an interval.
func (s *Schedule) Next(after int64) int64 {
	t := after/second + 1
	if s.every > 0 {
		t = (t + s.every - 1) / s.every * s.every
	} else {
		t = s.nextInZone(t)
	}
	if t > Never/second {
		return Never
	}
	return t * second
}

// nextInZone returns the first occurrence at or after the Unix time t. It searches one period of constant zone offset
// at a time. Just after a change of offset, it may search from where the local clock stood before the change, so that a
// skipped time of day still fires and a repeated one does not fire twice.
func (s *Schedule) nextInZone(t int64) int64 {
	for t <= Never/second {
		start, end, offset := s.period(t)
		from := t + offset
		if s.hours != allHours && start != math.MinInt64 { // a schedule for every hour just follows the clock
			_, _, before := s.period(start - 1)
			if before < offset && t == start || before > offset && from < start+before && !s.periodic {
				// The clock has just jumped forward, or it was set back and is repeating times that have already fired.
				// An interval such as */5 goes on through the repeated times.
				from = start + before // where the local clock stood at the change
			}
		}
		local, ok := s.nextLocal(from)
		if !ok {
			break
		}
		if at := max(local-offset, t); at < end {
			return at
		}
		t = end
	}
	return Never
}

// period returns the zone's offset at the Unix time t, and a range around t in which it is constant.
func (s *Schedule) period(t int64) (start, end, offset int64) {
	const day = 24 * 60 * 60
	at := time.Unix(t, 0).In(s.zone)
	_, seconds := at.Zone()
	first, last := at.ZoneBounds()
	start, end = math.MinInt64, math.MaxInt64
	if !first.IsZero() {
		start = first.Unix()
	}
	if !last.IsZero() {
		end = last.Unix()
	}
	if end <= t { // past the zone's table of transitions, package time ends a leap year one day early
		end = (t/day + 1) * day
	}
	return start, end, int64(seconds)
}

// nextLocal returns the first matching minute at or after from. Both are local times, as seconds since 1970.
func (s *Schedule) nextLocal(from int64) (int64, bool) {
	t := time.Unix(from+59, 0).UTC().Truncate(time.Minute)
	for limit := t.Year() + searchYears; ; {
		year, month, day := t.Date()
		hour, minute, _ := t.Clock()
		// Skip to the next month, day or hour that can match, until all fields do.
		switch {
		case year > limit:
			return 0, false
		case !s.months.has(int(month)):
			t = time.Date(year, month+1, 1, 0, 0, 0, 0, time.UTC)
		case !s.matchesDay(t, day) || s.hours.from(hour) > 23:
			t = time.Date(year, month, day+1, 0, 0, 0, 0, time.UTC)
		case !s.hours.has(hour) || s.minutes.from(minute) > 59:
			t = time.Date(year, month, day, min(s.hours.from(hour+1), 24), 0, 0, 0, time.UTC)
		default:
			return t.Unix() + int64(s.minutes.from(minute)-minute)*60, true
		}
	}
}

// matchesDay reports whether the schedule fires on the day of t. As in cron, if both the day of the month and the day
// of the week are restricted, either may match.
func (s *Schedule) matchesDay(t time.Time, day int) bool {
	byDate := s.days.has(day) || s.days.has(lastDay) && t.Add(24*time.Hour).Day() == 1
	if s.either {
		return byDate || s.weekdays.has(int(t.Weekday()))
	}
	return byDate && s.weekdays.has(int(t.Weekday()))
}

// Equal reports whether two schedules are the same, however their expressions are spelled.
func (s *Schedule) Equal(other *Schedule) bool {
	renamed := *other
	renamed.expression, renamed.zone = s.expression, s.zone
	return *s == renamed && s.zone.String() == other.zone.String()
}

// Upcoming lists the first n occurrences after a time.
func (s *Schedule) Upcoming(after int64, n int) (list []int64) {
	for len(list) < n {
		if after = s.Next(after); after == Never {
			break
		}
		list = append(list, after)
	}
	return list
}

// countLimit bounds the work of counting the occurrences of cron fields.
const countLimit = 10_000

// count returns the number of occurrences in (after, until]. For cron fields it stops at countLimit.
func (s *Schedule) count(after, until int64) (n int64) {
	if s.every > 0 {
		return until/second/s.every - after/second/s.every
	}
	for t := s.Next(after); t <= until && n < countLimit; t = s.Next(t) {
		n++
	}
	return n
}

// latest returns the last n occurrences in (after, until], or all of them if there are fewer. It searches backwards in
// growing windows, so its cost does not depend on the length of the range.
func (s *Schedule) latest(after, until int64, n int) (list []int64) {
	for window := second; len(list) < n && until > after; window += min(window, Never-window) {
		from := until - min(window, until-after)
		var found []int64
		for t := s.Next(from); t <= until; t = s.Next(t) {
			found = append(found, t)
		}
		list, until = append(found, list...), from
	}
	return list[max(len(list)-n, 0):]
}
