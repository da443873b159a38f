package parse

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	unixTime = regexp.MustCompile(`^(\d+)(?:\.(\d{1,9}))?$`)
	// The groups are year, month, day, time of day and zone.
	calendarTime = regexp.MustCompile(`^(\d{4})[-/](\d\d?)[-/](\d\d?)(?:(?:T|\s+)(\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?))?\s*(.*)$`)
	// An offset may be followed by the name of its zone, as Go prints times.
	zoneOffset = regexp.MustCompile(`^([+-]\d\d)(?::?(\d\d))?(?: [A-Z]{3,5})?$`)
)

// Time reads a date with an optional time of day and zone (2026-12-26, 2026-12-26 10:00, RFC 3339), or a Unix time
// in seconds, milliseconds, microseconds or nanoseconds. Either may start with @. The default zone is UTC.
func Time(text string) (time.Time, error) {
	text = strings.ToUpper(strings.TrimPrefix(strings.TrimSpace(text), "@"))
	if m := unixTime.FindStringSubmatch(text); m != nil {
		return fromUnix(m[1], m[2])
	}
	m := calendarTime.FindStringSubmatch(text)
	if m == nil {
		return time.Time{}, errors.New("not a time (write the year first, as in 2026-11-30 10:00)")
	}
	clock, zone := m[4], m[5]
	switch offset := zoneOffset.FindStringSubmatch(zone); {
	case zone == "" || zone == "Z" || zone == "UTC" || zone == "GMT":
		zone = "Z"
	// An offset is accepted only after a time of day, so that 2026-11-30-10:00 is not taken for midnight in another zone.
	case offset != nil && clock != "":
		zone = offset[1] + ":" + (offset[2] + "00")[:2]
	default:
		return time.Time{}, errors.New("not a time (after the date write a 24-hour time such as 10:00, then Z or an offset such as +01:00; zone names are ambiguous)")
	}
	// Complete the time of day to hours, minutes and seconds.
	switch strings.Count(clock, ":") {
	case 0:
		clock = "00:00:00"
	case 1:
		clock += ":00"
	}
	t, err := time.Parse("2006-1-2 15:04:05Z07:00", m[1]+"-"+m[2]+"-"+m[3]+" "+clock+zone)
	if err != nil {
		return time.Time{}, errors.New("not a time (no such date or time of day; the order is year, month, day)")
	}
	return t, nil
}

// fromUnix converts a Unix time, given as the digits before and after its decimal point. The number of digits shows the
// unit: seconds, milliseconds, microseconds or nanoseconds. Other lengths are refused, because 2026 and 20261130 are
// more likely dates than moments in 1970.
func fromUnix(whole, fraction string) (time.Time, error) {
	switch n := len(whole); {
	case fraction == "" && (n == 13 || n == 16 || n == 19):
		whole, fraction = whole[:10], whole[10:]
	case n != 9 && n != 10 && whole != "0":
		return time.Time{}, errors.New("not a time (a Unix time has 9 or 10 digits, or 13, 16 or 19 in ms, us or ns; write a date as 2026-11-30)")
	}
	seconds, err := strconv.ParseInt(whole, 10, 64)
	nanoseconds, fractionErr := strconv.ParseInt((fraction + "000000000")[:9], 10, 64)
	return time.Unix(seconds, nanoseconds).UTC(), errors.Join(err, fractionErr)
}

// Day reads a time that is the start of a day in UTC, from 1970 to 2262.
func Day(text string) (time.Time, error) {
	t, err := Time(text)
	if err == nil && (!t.Equal(t.Truncate(day)) || t.Unix() < 0 || !time.Unix(0, t.UnixNano()).Equal(t)) {
		err = errors.New("not a day from 1970 to 2262")
	}
	return t.UTC(), err
}
