// Package compat holds the gates that keep this tree compatible with the releases; docs/contributing/development.md#compatibility-gates
// describes them.
//
// A listing is a sorted set of one-line facts about a public surface. The same code lists the newest release, once, into
// a snapshot, and this tree in every test run. A gate fails when a fact of its snapshot is not true of this tree. The
// generator is compiled inside the release's tree, so the non-test files here may use only what that release has.
package compat

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Listing is a set of facts.
type Listing map[string]bool

func (l Listing) add(format string, args ...any) { l[fmt.Sprintf(format, args...)] = true }

// String returns the facts in order, one on each line.
func (l Listing) String() string { return strings.Join(slices.Sorted(maps.Keys(l)), "\n") + "\n" }

// Parse reads what String wrote.
func Parse(text string) Listing {
	l := Listing{}
	for line := range strings.Lines(text) {
		l[strings.TrimSuffix(line, "\n")] = true
	}
	return l
}

// Missing returns the facts of the release that today lacks, in order.
func Missing(release, today Listing) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(release)), func(fact string) bool { return today[fact] || relaxed(fact, today) })
}
