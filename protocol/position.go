package protocol

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/parse"
)

// PositionKind says how a Position is to be resolved.
type PositionKind uint8

// The kinds of position.
const (
	PositionStart  PositionKind = 0 // the first retained offset
	PositionEnd    PositionKind = 1 // after the last visible offset
	PositionOffset PositionKind = 2 // Value is an offset
	PositionLast   PositionKind = 3 // Value offsets before the end, or the start if that is nearer
	PositionTime   PositionKind = 4 // first offset appended at or after Value, ns since 1970; the end if none was
)

// Position is a position in a partition, resolved by the broker.
//
//wire:part
type Position struct {
	Kind  PositionKind `wire:"means=position kind"`
	Value uint64       // offset, count or time, depending on kind; otherwise 0, or 1 for a new queue that must start at the oldest message even if a namesake was deleted
}

// afterDecode is called by the generated decoder. It marks the message as malformed if the position is of an unknown
// kind.
func (p *Position) afterDecode(c *cursor) {
	if p.Kind > PositionTime {
		c.bad = true
	}
}

// Convenient positions.
var (
	Start = Position{Kind: PositionStart}
	End   = Position{Kind: PositionEnd}
)

// At is the position of an offset.
func At(offset uint64) Position { return Position{PositionOffset, offset} }

// Last is n offsets before the end. Those of aborted messages do not count, but the gaps that compaction leaves do.
func Last(n uint64) Position { return Position{PositionLast, n} }

// Since is the first offset appended at t or later. Times are clamped to the years 1970 to 2262, the range of int64
// nanoseconds.
func Since(t time.Time) Position {
	switch {
	case t.Before(time.Unix(0, 0)):
		return Position{PositionTime, 0}
	case t.After(time.Unix(0, math.MaxInt64)):
		return Position{PositionTime, math.MaxInt64}
	}
	return Position{PositionTime, uint64(t.UnixNano())}
}

// String writes the position in the grammar that ParsePosition reads.
func (p Position) String() string {
	switch p.Kind {
	case PositionStart:
		return "start"
	case PositionEnd:
		return "end"
	case PositionOffset:
		return itoa(p.Value)
	case PositionLast:
		return "-" + itoa(p.Value)
	case PositionTime:
		if p.Value > math.MaxInt64 { // past the last year that the clock can tell
			return "@" + itoa(p.Value) + "ns"
		}
		return "@" + time.Unix(0, int64(p.Value)).UTC().Format(time.RFC3339Nano)
	}
	return "position(" + itoa(uint64(p.Kind)) + ")"
}

// ParsePosition reads the one position grammar:
//
//	start | end | 45678 | -100 (last 100) | -15m (that long before now) | 2026-11-30T10:00Z | @1796000000
//
// earliest and beginning mean start, latest means end, and now is the current time. A date may start with @, have
// a space for the T, and leave out the seconds or the time of day; without a zone it is UTC. A Unix time needs the
// @, because a number alone is an offset; @17ns is in nanoseconds. Durations are those of ParseDuration.
//
// Errors: BadRequest with the grammar.
func ParsePosition(s string, now time.Time) (Position, error) {
	p, err := parsePosition(s, now)
	if err != nil {
		return Position{}, &Error{Code: BadRequest, Detail: fmt.Sprintf("position %q: %v", s, err),
			Hint: "use start, end, 45678, -100, -15m or @2026-11-30T10:00Z"}
	}
	return p, nil
}

// parsePosition parses a keyword such as "start", an offset, a count or a duration before the end ("-10", "-5m"), or a
// time.
func parsePosition(s string, now time.Time) (Position, error) {
	switch parse.Word(s) {
	case "start", "earliest", "beginning":
		return Start, nil
	case "end", "latest":
		return End, nil
	case "now":
		return Since(now), nil
	case "":
		return Position{}, errors.New("empty")
	}
	if offset, err := strconv.ParseUint(s, 10, 64); err == nil {
		return At(offset), nil
	}
	if back, ok := strings.CutPrefix(s, "-"); ok {
		if n, err := strconv.ParseUint(back, 10, 64); err == nil {
			return Last(n), nil
		}
		d, err := parse.Duration(back)
		if err != nil {
			return Position{}, fmt.Errorf("not a count, and %w", err)
		}
		return Since(now.Add(-d)), nil
	}
	// What remains must be a time, which begins with @ or has a separator of a date or a clock.
	if s[0] != '@' && !strings.ContainsAny(s, "-/:") {
		return Position{}, errors.New("not an offset")
	}
	// The form @123ns gives nanoseconds since 1970.
	if digits, ok := strings.CutSuffix(s[1:], "ns"); ok && s[0] == '@' {
		if ns, err := strconv.ParseUint(digits, 10, 64); err == nil {
			return Position{PositionTime, ns}, nil
		}
	}
	t, err := parse.Time(s)
	if err == nil && (t.Before(time.Unix(0, 0)) || t.After(time.Unix(0, math.MaxInt64))) {
		err = errors.New("time outside 1970 to 2262")
	}
	return Since(t), err
}

// ParseDuration accepts what time.ParseDuration does, and also days, weeks and unit names: 7d, 1d12h, 1w, "1 day".
// It refuses signs, and values that overflow a time.Duration.
func ParseDuration(s string) (time.Duration, error) {
	d, err := parse.Duration(s)
	if err != nil {
		return 0, fmt.Errorf("duration %q: %w", s, err)
	}
	return d, nil
}

func (c *cursor) position() (p Position) {
	p.decode(c)
	return p
}
