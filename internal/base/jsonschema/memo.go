package jsonschema

import "maps"

// Alternatives without a tag may each descend into the same member before they
// fail, which takes time exponential in the depth of a recursive schema. Only a
// $ref can lead to one subschema twice, so its results are remembered.
const (
	// Ordinary values take fewer steps than this, and never pay for the table.
	memoAfterSteps   = 2000
	memoAfterPerByte = 4

	memoEntries       = 1024 // plus one for each memoBytesPerEntry of the value
	memoBytesPerEntry = 24
	memoMinCost       = 16 // steps
)

// A memo holds the results that were the most expensive to get.
type memo struct {
	results map[application]result
	below   int64 // it is used once fewer steps than this are left
	limit   int   // of results
	minCost int64
}

// An application is the tokens of a subschema and of a value.
type application struct{ schema, value int32 }

type result struct {
	failure failure // zero = valid
	cost    int64
}

func newMemo(size int, budget int64) memo {
	return memo{below: budget - memoAfterSteps - memoAfterPerByte*int64(size), limit: memoEntries + size/memoBytesPerEntry, minCost: memoMinCost}
}

func (m *memo) add(key application, r result) {
	if r.cost < m.minCost {
		return
	}
	if m.results == nil {
		m.results = map[application]result{}
	}
	m.results[key] = r
	for len(m.results) > m.limit {
		m.minCost *= 2
		maps.DeleteFunc(m.results, func(_ application, r result) bool { return r.cost < m.minCost })
	}
}

// applyOnce is apply for the target of a $ref.
func (v *validator) applyOnce(n *node, at int, seen bitset) bool {
	if seen != nil { // a result does not say what was evaluated
		return v.apply(n, at, seen)
	}
	key := application{int32(n.at), int32(at)}
	if r, known := v.memo.results[key]; known {
		v.failure = r.failure
		return r.failure.rule == ""
	}
	before := v.steps
	valid := v.apply(n, at, nil)
	if valid {
		v.failure = failure{}
	}
	if v.steps < v.memo.below {
		v.memo.add(key, result{v.failure, before - v.steps})
	}
	return valid
}
