package activity

// FilterReading is the filter of a queue in some of its partitions.
type FilterReading struct {
	Filtered uint64 // messages that were ever kept out
	Missed   uint64 // those since the filter was last changed
	Matched  bool   // a message has passed since then
	Behind   bool   // it needs more than one step to reach the end of a partition
	Failing  bool   // it cannot read or write the log
}

func (f *FilterReading) add(o FilterReading) {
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

// unmatched finds a filter that is probably misspelled.
func (e *evidence) unmatched() finding {
	if !e.Filter.matchesNothing(&e.Account.Counts) {
		return finding{}
	}
	return finding{state: Unusual, jobs: float64(e.Account.Counts[Filtered]), significant: true, clause: e.unmatchedClause()}
}

func (e *evidence) unmatchedClause() string {
	return "the filter has examined " + count(e.Filter.Missed, "message") + " and none has matched (check its header and values)"
}

func (e *evidence) unexaminedClause() string {
	return waiting(e.Account.Counts[Unexamined], "message") + " for the filter"
}
