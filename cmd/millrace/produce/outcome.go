package produce

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// lineRanges are ascending, inclusive ranges of line numbers.
type lineRanges [][2]int64

// add appends the lines from to to, which must come after all lines so far. It extends the last range if they follow it
// directly, and ignores an empty range.
func (r *lineRanges) add(from, to int64) {
	switch n := len(*r); {
	case from > to:
	case n > 0 && (*r)[n-1][1] == from-1:
		(*r)[n-1][1] = to
	default:
		*r = append(*r, [2]int64{from, to})
	}
}

// String returns a text such as 1-498,750.
func (r lineRanges) String() string {
	parts := make([]string, len(r))
	for i, span := range r {
		parts[i] = fmt.Sprint(span[0])
		if span[1] > span[0] {
			parts[i] += fmt.Sprint("-", span[1])
		}
	}
	return strings.Join(parts, ",")
}

// lineFailure counts the copies of one line that were not acknowledged.
type lineFailure struct {
	copies  int64
	unknown bool // one of them may be stored
}

// lineFailures has the failed lines by number. A stream stops at its first failure, so the producer's buffer bounds it.
type lineFailures map[int64]lineFailure

// add records that some of a line's --count copies failed with err. If the outcome of any copy is unknown, so is that
// of the line.
func (f lineFailures) add(line, copies int64, err error) {
	f[line] = lineFailure{f[line].copies + copies, f[line].unknown || errors.Is(err, protocol.UnknownOutcome)}
}

// lineOutcomes has the outcome of each line of a stream that stopped.
type lineOutcomes struct {
	Stored     lineRanges `json:"stored,omitempty"`
	Partly     lineRanges `json:"partly_stored,omitempty"` // some of the --count copies
	Unknown    lineRanges `json:"unknown,omitempty"`
	NotStored  lineRanges `json:"not_stored,omitempty"`
	UnsentFrom int64      `json:"unsent_from,omitempty"` // this line and all later ones; 0 = the input has no more
}

// outcomes sorts the lines 1 to given by what became of them, so that the user knows which to send again. Each line was
// to be sent copies times. A line without a failure counts as stored if confirmed is set, and otherwise as unknown.
func (f lineFailures) outcomes(given, copies int64, confirmed bool) (o lineOutcomes) {
	stored, partly := &o.Stored, &o.Partly
	if !confirmed {
		stored, partly = &o.Unknown, &o.Unknown
	}
	next := int64(1)
	for _, line := range slices.Sorted(maps.Keys(f)) {
		stored.add(next, line-1)
		next = line + 1
		switch {
		case f[line].unknown:
			o.Unknown.add(line, line)
		case f[line].copies < copies:
			partly.add(line, line)
		default:
			o.NotStored.add(line, line)
		}
	}
	stored.add(next, given)
	return o
}

// text has one row for each outcome that occurred; unit is "lines" or "messages".
func (o *lineOutcomes) text(unit string) string {
	text := "stored: none\n"
	if len(o.Stored) > 0 {
		text = fmt.Sprintf("stored: %s %v\n", unit, o.Stored)
	}
	if len(o.Partly) > 0 {
		text += fmt.Sprintf("stored fewer than --count times: %s %v\n", unit, o.Partly)
	}
	if len(o.Unknown) > 0 {
		text += fmt.Sprintf("unknown, may be stored: %s %v\n", unit, o.Unknown)
	}
	if len(o.NotStored) > 0 {
		text += fmt.Sprintf("not stored: %s %v\n", unit, o.NotStored)
	}
	if o.UnsentFrom > 0 {
		text += fmt.Sprintf("not sent: %s from %d on\n", unit, o.UnsentFrom)
	}
	return text
}
