package queues

import (
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// ParseMoment reads a time: now, +10m from now, or a date or Unix time as in a position, with or without the @.
func ParseMoment(text string, now time.Time) (time.Time, error) {
	if parse.Word(text) == "now" {
		return now, nil
	}
	if ahead, ok := strings.CutPrefix(text, "+"); ok {
		d, err := parse.Duration(ahead)
		if err != nil {
			return time.Time{}, err
		}
		return now.Add(d), nil
	}
	p, err := protocol.ParsePosition("@"+strings.TrimPrefix(text, "@"), now)
	if err != nil {
		if _, cause := parse.Time(text); cause != nil {
			return time.Time{}, fmt.Errorf("%q is %w; write %s", text, cause, parse.MomentForms)
		}
		return time.Time{}, fmt.Errorf("%q is outside 1970 to 2262", text)
	}
	return clock(p.Value), nil
}

// clock converts ns since 1970 to a time, clamped to the range of int64.
func clock(ns uint64) time.Time { return time.Unix(0, int64(min(ns, 1<<63-1))) }

// TimeText formats ns since 1970 as RFC 3339, or "" for 0.
func TimeText(ns uint64) string {
	if ns == 0 {
		return ""
	}
	return record.RFC3339(ns)
}

// Until is a future time. Text output shows the remaining duration, such as 8.7s, or "now" if it has passed. JSON and
// CSV use RFC 3339, or an empty string for 0.
type Until struct {
	At  uint64 // ns since 1970
	Now time.Time
}

// Text returns the remaining duration.
func (u Until) Text() string {
	switch left := clock(u.At).Sub(u.Now); {
	case u.At == 0:
		return ""
	case left <= 0:
		return "now"
	default:
		return cli.HumanSpan(left)
	}
}

// MarshalText returns the time.
func (u Until) MarshalText() ([]byte, error) { return []byte(TimeText(u.At)), nil }
