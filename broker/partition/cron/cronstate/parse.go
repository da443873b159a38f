package cronstate

import (
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// maxInterval bounds @every.
const maxInterval = 366 * 24 * time.Hour

var shorthands = map[string]string{
	"@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *", "@weekly": "0 0 * * 0",
	"@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@hourly": "0 * * * *",
}

// Parse reads an expression in a time zone. The expression is five cron fields, a shorthand such as @daily, or @every
// with a duration. It may begin with CRON_TZ= or TZ=, or end with a zone. An empty zone is UTC.
//
// Errors: protocol.BadRequest, also for an expression that is ambiguous or never fires.
func Parse(expression, zone string) (*Schedule, error) {
	s, err := parseSchedule(strings.Fields(expression), strings.TrimSpace(zone))
	if err != nil {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("schedule %.100q: %v", expression, err)}
	}
	return s, nil
}

// NamesZone reports whether a valid expression has a time zone in it.
func NamesZone(expression string) bool {
	_, zone, err := cutZones(strings.Fields(expression), "")
	return err == nil && zone != ""
}

// cutZones removes CRON_TZ=ZONE from the start of an expression and a zone from its end, and returns the zone that
// applies. All that are given, including zone, must agree.
func cutZones(words []string, zone string) ([]string, string, error) {
	var named []string
	if len(words) > 0 {
		key, name, ok := strings.Cut(words[0], "=")
		if ok && (strings.EqualFold(key, "CRON_TZ") || strings.EqualFold(key, "TZ")) {
			name = strings.Trim(name, `"'`)
			if name == "" {
				return nil, "", fmt.Errorf("%s= names no time zone", key)
			}
			words, named = words[1:], append(named, name)
		}
	}
	if endsWithZone(words) {
		last := len(words) - 1
		words, named = words[:last], append(named, words[last])
	}
	for _, name := range named {
		if zone != "" && zone != name {
			return nil, "", fmt.Errorf("it names the time zone %q, but the zone is given as %q", name, zone)
		}
		zone = name
	}
	return words, zone, nil
}

// endsWithZone reports whether five fields or a shorthand are followed by a word that is meant as a time zone, valid or
// not. The sixth field of an expression with seconds or years is a number or a day of the week.
func endsWithZone(words []string) bool {
	afterFields := len(words) == len(fields)+1 && words[0][0] != '@'
	afterShorthand := len(words) == 2 && shorthands[strings.ToLower(words[0])] != ""
	if !afterFields && !afterShorthand {
		return false
	}
	start := zoneStart.FindString(words[len(words)-1])
	_, err := weekdayField.value(strings.ToLower(start))
	isWeekday := err == nil
	return start != "" && !isWeekday
}

// parseSchedule parses the words of an expression: five cron fields, a shorthand such as @daily, or @every with an
// interval. The schedule's expression has no zone, so that every release reads its stored form.
func parseSchedule(words []string, zone string) (s *Schedule, err error) {
	if words, zone, err = cutZones(words, zone); err != nil {
		return nil, err
	}
	s = &Schedule{expression: strings.Join(words, " ")}
	if s.zone, err = loadZone(zone); err != nil {
		return nil, err
	}
	if len(words) == 0 {
		return nil, errors.New(`it is empty; write five fields, as in "0 9 * * MON-FRI", or "@every 10m"`)
	}
	switch first := strings.ToLower(words[0]); {
	case first == "@every":
		return s, s.parseInterval(strings.Join(words[1:], " "))
	case first[0] == '@':
		if shorthands[first] == "" || len(words) > 1 {
			return nil, errors.New("the shorthands are @hourly, @daily, @weekly, @monthly, @yearly, and @every with a duration")
		}
		words = strings.Fields(shorthands[first])
	}
	return s, s.parseFields(words)
}

// parseInterval parses the duration after @every.
func (s *Schedule) parseInterval(text string) error {
	d, err := parse.Duration(text)
	switch {
	case err != nil:
		return err
	case d < time.Second || d > maxInterval || d%time.Second != 0:
		return errors.New("an interval is a whole number of seconds, from 1s to 366d")
	case s.zone != time.UTC:
		return errors.New("an interval has no time zone; use cron fields for a local time of day")
	}
	s.every, s.expression = int64(d/time.Second), "@every "+formatInterval(d)
	return nil
}

// formatInterval uses the largest unit that divides d, so that equal intervals have the same text.
func formatInterval(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d%day == 0:
		return fmt.Sprintf("%dd", d/day)
	case d%time.Hour == 0:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return fmt.Sprintf("%ds", d/time.Second)
}

// parseFields parses the five fields of a cron expression. It refuses expressions that other cron programs read in
// different ways, and those that never fire.
func (s *Schedule) parseFields(words []string) error {
	const want = "it has %s, not the five of minute, hour, day of month, month and day of week"
	if n := len(words); n == 6 || n == 7 {
		return fmt.Errorf(want+`; a sixth could mean seconds or years. For seconds use "@every 30s"`, display.Count(n, "field"))
	} else if n != 5 {
		return fmt.Errorf(want, display.Count(n, "field"))
	}
	for i, into := range []*set{&s.minutes, &s.hours, &s.days, &s.months, &s.weekdays} {
		for item := range strings.SplitSeq(words[i], ",") {
			values, err := fields[i].parse(strings.ToLower(item))
			if err != nil {
				return fmt.Errorf("%s %q: %w", fields[i].name, words[i], err)
			}
			*into |= values
		}
	}
	// Find out whether the minutes are evenly spaced through the whole hour, as with */15.
	first := s.minutes.from(0)
	if !strings.Contains(words[0], ",") {
		step, last := s.minutes.from(first+1)-first, bits.Len64(uint64(s.minutes))-1
		s.periodic = first < last && first < step && last+step > 59 && bits.OnesCount64(uint64(s.minutes)) == (last-first)/step+1
	}
	days, weekdays := words[2], words[4]
	s.either = !unrestricted(days) && !unrestricted(weekdays)
	if s.either && strings.ContainsAny(days+weekdays, "*?") {
		return errors.New("it is ambiguous: with * in a restricted day field, cron programs disagree on whether both day fields must match. " +
			"Write a range, as in 1-31/2, to fire when either matches")
	}
	if _, ok := s.nextLocal(0); !ok {
		return fmt.Errorf("it never fires: month %s has no day %s", words[3], days)
	}
	return nil
}

func unrestricted(field string) bool { return field == "*" || field == "?" || field == "*/1" }

// field describes one of the five fields.
type field struct {
	name      string
	low, high int
	names     []string // of the values from low on
}

var (
	fields = [...]field{
		{name: "minute", high: 59},
		{name: "hour", high: 23},
		{name: "day of month", low: 1, high: 31},
		{name: "month", low: 1, high: 12, names: strings.Fields("january february march april may june july august september october november december")},
		{name: "day of week", high: 6, names: strings.Fields("sunday monday tuesday wednesday thursday friday saturday")},
	}
	dayField, weekdayField = &fields[2], &fields[4]
)

// sunday is the second number of Sunday.
const sunday = 7

// parse reads one item of a field's comma-separated list, and returns the values that it selects. An item is *, a value
// or a range, with an optional step; a range may wrap around. L is the last day of the month. Forms that cron programs
// read in different ways are refused.
func (f *field) parse(item string) (values set, err error) {
	if item == "l" && f == dayField {
		return 1 << lastDay, nil
	}
	span := f.high - f.low + 1
	bounds, stepText, stepped := strings.Cut(item, "/")
	step := 1
	if stepped {
		var ok bool
		if step, ok = number(stepText); !ok || step < 1 || step > span {
			return 0, fmt.Errorf(`the step must be from 1 to %d; for a longer interval use @every, as in "@every 90m"`, span)
		}
	}
	from, to := f.low, f.high
	// Narrow the range from the whole field to what the item names. A single value with a step runs to the field's end.
	switch first, last, isRange := strings.Cut(bounds, "-"); {
	case bounds == "*":
	case bounds == "?":
		if f != dayField && f != weekdayField {
			return 0, errors.New("? is only for the day of month and the day of week")
		}
	default:
		if from, err = f.value(first); err != nil {
			return 0, err
		}
		switch {
		case isRange:
			if to, err = f.value(last); err != nil {
				return 0, err
			}
		case !stepped:
			to = from
		case f == weekdayField && from != 0 && (sunday-from)%step == 0:
			return 0, errors.New("it is ambiguous whether the week ends with Saturday or Sunday; write a range or a list")
		}
	}
	// A range such as FRI-MON or 22-2 wraps around the end of the field.
	if to < from {
		if step > 1 {
			return 0, errors.New("a step in a range that wraps around is ambiguous; write a list")
		}
		to += span
	}
	for v := from; v <= to; v += step {
		values |= 1 << (f.low + (v-f.low)%span)
	}
	return values, nil
}

// value reads one value of a field: a number in its range, or at least the first three letters of a month or weekday.
// Sunday may also be 7. If the text looks like another cron program's extension, the error says that it is not
// supported.
func (f *field) value(text string) (int, error) {
	high := f.high
	if f == weekdayField {
		high = sunday
	}
	if n, ok := number(text); ok && n >= f.low && n <= high {
		return n, nil
	}
	if i := slices.IndexFunc(f.names, func(name string) bool { return len(text) >= 3 && strings.HasPrefix(name, text) }); i >= 0 {
		return f.low + i, nil
	}
	want := fmt.Sprintf("a number from %d to %d", f.low, high)
	if f.names != nil {
		want += " or a name such as " + strings.ToUpper(f.names[1][:3])
	}
	if strings.Contains(text, "#") || slices.Contains([]string{"l", "w", "lw", "h"}, strings.Trim(text, "0123456789()")) {
		want += "; of the extensions L, W, # and H, only a plain L as the day of month is supported"
	}
	return 0, fmt.Errorf("%q is not %s", text, want)
}

func number(text string) (int, bool) {
	n, err := strconv.ParseUint(text, 10, 16)
	return int(n), err == nil
}
