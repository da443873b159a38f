package jsonschema

import (
	"cmp"
	"maps"
	"slices"
)

// Alternatives without a tag may each descend into the same member before they
// fail, which takes time exponential in the depth of a recursive schema. Only a
// $ref can lead to one subschema twice, so its results are remembered.
const (
	// Typical values take fewer steps than this, and never pay for the table.
	memoAfterSteps   = 2000
	memoAfterPerByte = 4

	memoEntries       = 1024 // plus one for each memoBytesPerEntry of the value
	memoBytesPerEntry = 24
	memoMinCost       = 16 // steps
)

// A memo holds a bounded number of results.
type memo struct {
	results map[application]failure // zero = valid
	below   int64                   // it is used once fewer steps than this are left
	limit   int                     // of results
	keys    []application           // a buffer of forget
}

// An application is the tokens of a subschema and of a value.
type application struct{ schema, value int32 }

// newMemo returns an empty memo for a value of size bytes, whose validation has a budget of steps. The memo starts to
// be used only after the validation has taken more steps than a typical value needs.
func newMemo(size int, budget int64) memo {
	return memo{below: budget - memoAfterSteps - memoAfterPerByte*int64(size), limit: memoEntries + size/memoBytesPerEntry}
}

// remember stores the result that is in v.failure. If the memo is full, it first makes room.
func (v *validator) remember(key application) {
	if v.memo.results == nil {
		v.memo.results = map[application]failure{}
	}
	if len(v.memo.results) == v.memo.limit {
		v.forget(int(key.value))
	}
	v.memo.results[key] = v.failure
}

// forget empties at least half of the memo, and keeps the results that are most likely to be needed again. Only the
// current value and the values that contain it can still try other alternatives. Those would look up the outermost
// finished values first, so results nested inside a remembered value are dropped. Of the rest, the largest values are
// kept.
func (v *validator) forget(current int) {
	keys := slices.AppendSeq(v.memo.keys[:0], maps.Keys(v.memo.results))
	v.memo.keys = keys
	slices.SortFunc(keys, func(a, b application) int {
		return cmp.Or(cmp.Compare(a.value, b.value), cmp.Compare(a.schema, b.schema))
	})
	// from and to are the tokens of the last finished value that was kept. A result within them is dropped.
	kept, from, to := keys[:0], 0, 0
	for _, key := range keys {
		at := int(key.value)
		if from < at && at < to {
			delete(v.memo.results, key)
			continue
		}
		kept = append(kept, key)
		if current < at || current >= v.after(at) {
			from, to = at, v.after(at)
		}
	}
	size := func(key application) int { return v.after(int(key.value)) - int(key.value) }
	slices.SortFunc(kept, func(a, b application) int { return cmp.Compare(size(b), size(a)) })
	for _, key := range kept[min(len(kept), v.memo.limit/2):] { // the smallest are the cheapest to validate again
		delete(v.memo.results, key)
	}
}

// applyOnce is apply for the target of a $ref. It reuses a remembered result, and remembers a new one if that was
// costly and the validation has become slow.
func (v *validator) applyOnce(n *node, at int, seen bitset) bool {
	if seen != nil { // a result does not say what was evaluated
		return v.apply(n, at, seen)
	}
	key := application{int32(n.at), int32(at)}
	if f, known := v.memo.results[key]; known {
		v.failure = f
		return f.rule == ""
	}
	before := v.steps
	valid := v.apply(n, at, nil)
	if valid {
		v.failure = failure{}
	}
	if v.steps < v.memo.below && before-v.steps >= memoMinCost {
		v.remember(key)
	}
	return valid
}
