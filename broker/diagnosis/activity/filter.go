package activity

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/display"
)

const (
	// MaxUnmatchedBytes bounds FilterReading.Unmatched, so that a reply fits in a frame.
	MaxUnmatchedBytes = 4096
	// maxNamedValues is how many values a diagnosis names.
	maxNamedValues = 10
)

// FilterReading is the filter of a queue in some of its partitions.
type FilterReading struct {
	Filtered uint64 // messages that were ever kept out
	Missed   uint64 // those since the filter was last changed
	Matched  bool   // a message has passed since then
	Behind   bool   // it needs more than one step to reach the end of a partition
	Failing  bool   // it cannot read or write the log

	// Unmatched has the values that none of Compared messages has matched.
	Unmatched []string `json:",omitempty"`
	Compared  uint64   `json:",omitzero"`
}

// add adds the reading of other partitions. A value of the filter stays unmatched only if no partition has matched it.
// isFirst says that f has no partition yet.
func (f *FilterReading) add(o FilterReading, isFirst bool) {
	if isFirst {
		f.Unmatched = slices.Clone(o.Unmatched)
	} else if len(f.Unmatched) > 0 {
		alsoThere := make(map[string]bool, len(o.Unmatched))
		for _, value := range o.Unmatched {
			alsoThere[value] = true
		}
		f.Unmatched = slices.DeleteFunc(f.Unmatched, func(value string) bool { return !alsoThere[value] })
	}
	f.Compared += o.Compared
	f.Filtered += o.Filtered
	f.Missed += o.Missed
	f.Matched = f.Matched || o.Matched
	f.Behind = f.Behind || o.Behind
	f.Failing = f.Failing || o.Failing
}

// neverMatched reports whether the present filter has kept out all of one or more messages.
func (f FilterReading) neverMatched() bool { return f.Missed > 0 && !f.Matched }

// matchesNothing reports whether messages arrive, and the filter has never let one pass.
func (f FilterReading) matchesNothing(c *Counts) bool {
	return c[Filtered] > 0 && f.neverMatched()
}

// MayNeedAttention reports whether the filter, with the account of its partitions, can change a diagnosis.
func (f FilterReading) MayNeedAttention(c *Counts) bool {
	return f.Behind || f.Failing || f.matchesNothing(c)
}

// unmatched reports a filter that has kept out every message since it was set, while messages are still arriving. Its
// header or values are then probably misspelled.
func (e *evidence) unmatched() finding {
	if !e.Filter.matchesNothing(&e.Account.Counts) {
		return finding{}
	}
	return finding{state: Unusual, jobs: float64(e.Account.Counts[Filtered]), significant: true, clause: e.unmatchedClause()}
}

func (e *evidence) unmatchedClause() string {
	return "the filter has examined " + count(e.Filter.Missed, "message") + " and none has matched (check its header and values)"
}

// unmatchedValues returns the values of the queue's filter that no message has matched in any partition. It returns
// none unless all partitions were measured and the filter has caught up, since a value could otherwise match in what
// was not seen.
func (e *evidence) unmatchedValues(c Coverage) []string {
	if e.Filter.Compared == 0 || e.Filter.Behind || e.Partitions < c.Partitions {
		return nil
	}
	return e.Filter.Unmatched
}

// unmatchedValuesClause words the clause that names the filter's values which have never matched, up to maxNamedValues
// of them. The clause does not change the queue's state, because some types of events are rare.
func (e *evidence) unmatchedValuesClause(values []string) string {
	var names []string
	for _, value := range values[:min(len(values), maxNamedValues)] {
		names = append(names, fmt.Sprintf("%.80q", value))
	}
	if more := len(values) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}
	return fmt.Sprintf("the filter's %s %s %s not matched in %s", display.Plural(len(values), "value", "values"), enumerate(names),
		display.Plural(len(values), "has", "have"), count(e.Filter.Compared, "message"))
}

func (e *evidence) unexaminedClause() string {
	return waiting(e.Account.Counts[Unexamined], "message") + " for the filter"
}
