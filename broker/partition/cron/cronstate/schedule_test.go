package cronstate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

func at(t *testing.T, text string) int64 {
	t.Helper()
	when, err := time.Parse("2006-01-02 15:04 -07:00", text)
	require.NoError(t, err)
	return when.UnixNano()
}

// Guarantee: a schedule publishes each occurrence once, with the rights and quota of its owner.
func TestUpcomingTimes(t *testing.T) {
	const berlin, newYork = "Europe/Berlin", "America/New_York"
	for _, c := range []struct{ about, expression, zone, after, want string }{
		{"names", "0 9 * jan,Dec MON-fri", "", "2026-12-25 09:00 +00:00", "12-28 09:00 +00, 12-29 09:00 +00"},
		{"long names and tabs", " 0\t9 * *  Tuesday,thurs", "", "2026-12-25 09:00 +00:00", "12-29 09:00 +00, 12-31 09:00 +00"},
		{"7 is Sunday", "0 0 ? * 6-7", "", "2026-12-25 09:00 +00:00", "12-26 00:00 +00, 12-27 00:00 +00, 01-02 00:00 +00"},
		{"a range that wraps", "0 23-1 * * SAT-SUN", "", "2026-12-27 00:30 +00:00", "12-27 01:00 +00, 12-27 23:00 +00, 01-02 00:00 +00"},
		{"a step from a value", "10/20 * * * ?", "", "2026-12-25 09:10 +00:00", "12-25 09:30 +00, 12-25 09:50 +00, 12-25 10:10 +00"},
		{"either day field", "0 0 1 * MON", "", "2026-12-25 09:00 +00:00", "12-28 00:00 +00, 01-01 00:00 +00, 01-04 00:00 +00"},
		{"the last day", "0 0 L * *", "", "2028-01-31 00:00 +00:00", "02-29 00:00 +00, 03-31 00:00 +00, 04-30 00:00 +00"},
		{"a shorthand in a zone", "CRON_TZ=Asia/Kathmandu @Daily", "", "2026-12-25 09:00 +05:45", "12-26 00:00 +05"},
		{"an interval is aligned", "@every 1h 30m", "", "2026-12-25 00:01 +00:00", "12-25 01:30 +00, 12-25 03:00 +00"},

		{"skipped time fires at the change", "30 2 * * *", berlin, "2027-03-27 00:00 +01:00", "03-27 02:30 +01, 03-28 03:00 +02, 03-29 02:30 +02"},
		{"skipped times fire once", "*/20 2,3 * * *", berlin, "2027-03-28 00:00 +01:00", "03-28 03:00 +02, 03-28 03:20 +02, 03-28 03:40 +02, 03-29 02:00 +02"},
		{"every hour ignores the gap", "30 * * * *", berlin, "2027-03-28 01:00 +01:00", "03-28 01:30 +01, 03-28 03:30 +02"},
		{"repeated time fires once", "30 1 * * *", newYork, "2027-11-07 00:00 -04:00", "11-07 01:30 -04, 11-08 01:30 -05"},
		{"also from inside the repeat", "30 1 * * *", newYork, "2027-11-07 01:10 -05:00", "11-08 01:30 -05"},
		{"every hour fires in both", "30 * * * *", newYork, "2027-11-07 01:00 -04:00", "11-07 01:30 -04, 11-07 01:30 -05, 11-07 02:30 -05"},
		{"an interval of minutes goes on", "*/5 0-6 * * *", berlin, "2027-10-31 02:50 +02:00", "10-31 02:55 +02, 10-31 02:00 +01, 10-31 02:05 +01"},
		{"also when it is a range", "10-59/30 2 * * *", berlin, "2027-10-31 02:30 +02:00", "10-31 02:40 +02, 10-31 02:10 +01, 10-31 02:40 +01, 11-01 02:10 +01"},
		{"a list of minutes fires once", "0,30 2 * * *", berlin, "2027-10-31 02:10 +02:00", "10-31 02:30 +02, 11-01 02:00 +01"},
		{"and so does part of an hour", "0-10/5 2 * * *", berlin, "2027-10-31 02:05 +02:00", "10-31 02:10 +02, 11-01 02:00 +01"},
		{"no midnight", "@daily", "America/Santiago", "2024-09-07 12:00 -04:00", "09-08 01:00 -03, 09-09 00:00 -03"},
		{"a skipped day", "0 12 * * *", "Pacific/Apia", "2011-12-29 13:00 -10:00", "12-31 00:00 +14, 12-31 12:00 +14"},
		{"the end of a leap year beyond the zone's table", "0 12 * * *", berlin, "2040-12-30 13:00 +01:00", "12-31 12:00 +01, 01-01 12:00 +01"},
	} {
		s, err := Parse(c.expression, c.zone)
		require.NoError(t, err, c.about)
		var got []string
		for _, ns := range s.Upcoming(at(t, c.after), strings.Count(c.want, ",")+1) {
			got = append(got, time.Unix(0, ns).In(s.Zone()).Format("01-02 15:04 -07"))
		}
		require.Equal(t, c.want, strings.Join(got, ", "), c.about)
	}
}

func TestZoneAtTheEndIsStoredApartFromTheExpression(t *testing.T) {
	for expression, want := range map[string][2]string{
		"0 9 * * MON America/New_York":       {"0 9 * * MON", "America/New_York"},
		"0 9 * * * UTC":                      {"0 9 * * *", "UTC"},
		"@daily Etc/GMT+5":                   {"@daily", "Etc/GMT+5"},
		"TZ=Asia/Tokyo 0 9 * * * Asia/Tokyo": {"0 9 * * *", "Asia/Tokyo"},
	} {
		spec := cronwire.Spec{Name: "report", Expression: expression}
		require.NoError(t, Normalize(&spec), expression)
		require.Equal(t, want, [2]string{spec.Expression, spec.Zone})
		require.True(t, NamesZone(expression), expression)
		require.False(t, NamesZone(spec.Expression), expression)
	}
}

func TestRareAndLastOccurrences(t *testing.T) {
	s, err := Parse("0 0 29 2 *", "Europe/London")
	require.NoError(t, err)
	require.Equal(t, at(t, "2104-02-29 00:00 +00:00"), s.Next(at(t, "2096-02-29 00:00 +00:00")))
	require.Empty(t, s.Upcoming(at(t, "2260-03-01 00:00 +00:00"), 1))
	require.Empty(t, s.Upcoming(Never, 1))
}

func TestRefusalsNameTheCause(t *testing.T) {
	for _, c := range [][3]string{
		{"", "", "empty"},
		{"* * * *", "", "4 fields"},
		{"0 0 12 * * ?", "", "seconds or years"},
		{"60 * * * *", "", `minute "60": "60" is not a number from 0 to 59`},
		{"0 24 * * *", "", "from 0 to 23"},
		{"0 0 0 * *", "", "from 1 to 31"},
		{"0 0 * * 8", "", "from 0 to 7 or a name such as MON"},
		{"0 0 * ju *", "", "a name such as FEB"},
		{"1,,2 * * * *", "", `"" is not`},
		{"+5 * * * *", "", `"+5" is not`},
		{"*/0 * * * *", "", "step"},
		{"*/90 * * * *", "", "@every 90m"},
		{"? * * * *", "", "only for the day"},
		{"0 0 30 2 *", "", "never fires: month 2 has no day 30"},
		{"0 0 31 apr,jun *", "", "never fires"},
		{"0 0 */2 * MON", "", "ambiguous"},
		{"0 0 * * 1/2", "", "ambiguous"},
		{"0 22-2/2 * * *", "", "ambiguous"},
		{"0 0 * * 5#2", "", "extensions"},
		{"0 0 15W * *", "", "extensions"},
		{"@reboot", "", "shorthands"},
		{"@daily 3", "", "shorthands"},
		{"0 0 12 * * MON-FRI", "", "seconds or years"},
		{"0 0 12 * * L", "", "seconds or years"},
		{"0 12 * * * 2027", "", "seconds or years"},
		{"0 0 12 * * * Europe/Berlin", "", "seconds or years"},
		{"0 12 * * * EST", "", "IANA"},
		{"0 12 * * * +01:00", "", "IANA"},
		{"0 12 * * * Europe/Bonn", "", "unknown time zone"},
		{"0 12 * * * Asia/Tokyo", "Europe/Berlin", "but the zone is given"},
		{"TZ=Europe/Berlin 0 12 * * * Asia/Tokyo", "", "but the zone is given"},
		{"@every 10", "", "no unit"},
		{"@every 500ms", "", "whole number of seconds"},
		{"@every 400d", "", "366d"},
		{"@every 1d", "Europe/Berlin", "no time zone"},
		{"@daily", "Europe/Bonn", "unknown time zone"},
		{"@daily", "EST", "ambiguous"},
		{"@daily", "Local", "ambiguous"},
		{"@daily", "../Europe/Berlin", "IANA"},
		{"CRON_TZ= @daily", "", "names no time zone"},
		{"TZ=Asia/Tokyo @daily", "Europe/Berlin", "but the zone is given"},
	} {
		_, err := Parse(c[0], c[1])
		require.ErrorIs(t, err, protocol.BadRequest, c[0])
		require.ErrorContains(t, err, c[2], c[0])
	}
}

// randomField returns the text of a field and, computed without the parser, the values that it selects.
func randomField(rng *rand.Rand, low, high, starOneIn int) (string, map[int]bool) {
	values := map[int]bool{}
	if rng.IntN(starOneIn) == 0 {
		for v := low; v <= high; v++ {
			values[v] = true
		}
		return "*", values
	}
	var items []string
	for range 1 + rng.IntN(3) {
		from := low + rng.IntN(1+rng.IntN(high-low+1)) // favors the early hours, in which offsets change
		to, step := from+rng.IntN(high-from+1), 1+rng.IntN(4)
		items = append(items, fmt.Sprintf("%d-%d/%d", from, to, step))
		for v := from; v <= to; v += step {
			values[v] = true
		}
	}
	return strings.Join(items, ","), values
}

// TestNextAgreesWithAClockThatTicksEveryMinute walks through the days around a change of offset as a cron daemon does.
func TestNextAgreesWithAClockThatTicksEveryMinute(t *testing.T) {
	zones := []string{"UTC", "Europe/Berlin", "Europe/Dublin", "America/New_York", "America/Havana", "America/Santiago", "America/Nuuk",
		"Australia/Lord_Howe", "Pacific/Chatham", "Pacific/Apia", "Africa/Casablanca", "Antarctica/Troll", "Asia/Tehran"}
	for seed := 0; seed < 20_000; seed += soak.Step(100) {
		rng := rand.New(rand.NewPCG(uint64(seed), 0))
		minute, minutes := randomField(rng, 0, 59, 10)
		hour, hours := randomField(rng, 0, 23, 4)
		day, days := randomField(rng, 1, 31, 2)
		month, months := randomField(rng, 1, 12, 1+rng.IntN(2))
		weekday, weekdays := randomField(rng, 0, 7, 2)
		expression := strings.Join([]string{minute, hour, day, month, weekday}, " ")
		s, err := Parse(expression, zones[rng.IntN(len(zones))])
		if err != nil {
			require.ErrorContains(t, err, "never fires")
			continue
		}
		matches := func(local time.Time) bool {
			if !minutes[local.Minute()] || !hours[local.Hour()] || !months[int(local.Month())] {
				return false
			}
			w := int(local.Weekday())
			byDate, byWeekday := days[local.Day()], weekdays[w] || w == 0 && weekdays[7]
			return byDate && byWeekday || day != "*" && weekday != "*" && (byDate || byWeekday)
		}
		wall := func(now time.Time) time.Time {
			_, offset := now.Zone()
			return now.UTC().Add(time.Duration(offset) * time.Second)
		}
		middle := time.Date(2005+rng.IntN(45), time.Month(1+rng.IntN(12)), 1, 0, 0, 0, 0, s.Zone())
		if _, change := middle.ZoneBounds(); !change.IsZero() {
			middle = change.Truncate(time.Minute)
		}
		from, until := middle.Add(-26*time.Hour), middle.Add(26*time.Hour)
		var want []int64
		first, last, step := 0, 59, 1
		_, _ = fmt.Sscanf(minute, "%d-%d/%d", &first, &last, &step) // * keeps the defaults
		periodic := !strings.Contains(minute, ",") && first < step && last+step > 59 && len(minutes) == (59-first)/step+1
		for now, reached := from.Add(time.Minute), wall(from); !now.After(until); now = now.Add(time.Minute) {
			fires := (len(hours) == 24 || periodic) && matches(wall(now))
			for len(hours) < 24 && reached.Before(wall(now)) {
				reached = reached.Add(time.Minute)
				fires = fires || matches(reached)
			}
			if fires {
				want = append(want, now.UnixNano())
			}
		}
		about := fmt.Sprintf("seed %d: %q in %s around %s", seed, expression, s.Zone(), middle)
		got := s.Upcoming(from.UnixNano(), len(want)+1)
		require.True(t, slices.Equal(want, got[:len(want)]), about)
		require.Greater(t, got[len(want)], until.UnixNano(), about)
		require.EqualValues(t, len(want), s.count(from.UnixNano(), until.UnixNano()), about)
		require.True(t, slices.Equal(want[max(len(want)-3, 0):], s.latest(from.UnixNano(), until.UnixNano(), 3)), about)
		for range 20 { // from moments that are not occurrences
			after := middle.UnixNano() + rng.Int64N(int64(6*time.Hour)) - int64(3*time.Hour)
			i, _ := slices.BinarySearch(got, after+1)
			require.Equal(t, got[i], s.Next(after), about)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("CRON_TZ=Europe/Berlin */5 1-3,22-2 L jan-MAR ?", "")
	f.Add("@every 90s", "utc")
	f.Fuzz(func(t *testing.T, expression, zone string) {
		s, err := Parse(expression, zone)
		if err != nil {
			require.ErrorIs(t, err, protocol.BadRequest)
			return
		}
		again, err := Parse(s.expression, s.Zone().String())
		require.NoError(t, err)
		require.Equal(t, s.expression, again.expression)
		const now = 1_800_000_000 * second
		require.Len(t, s.Upcoming(now, 3), 3)
		require.Equal(t, s.Upcoming(now, 3), again.Upcoming(now, 3))
	})
}
