package model

import (
	"maps"
	"slices"
)

// exceptions are the rules that the product is known to break, each with the reason. Their violations are counted, and
// fail no run. Each is as narrow as its fault, so that it hides no other.
var exceptions = map[Rule]string{}

// Exceptions returns the rules that the product is known to break.
func Exceptions() []Rule { return slices.Sorted(maps.Keys(exceptions)) }

// IsKnown reports whether the violation is a listed exception.
func (v Violation) IsKnown() bool { return exceptions[v.Rule] != "" }

// Failed reports whether there is a violation that is no listed exception.
func (v Verdict) Failed() bool {
	return slices.ContainsFunc(v, func(violation Violation) bool { return !violation.IsKnown() })
}
