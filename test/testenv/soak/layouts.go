package soak

import (
	"os"
	"testing"
)

// oneLayout reports whether this is make test without ALL=yes, which checks each rule in only one layout of brokers
// and clients. Every other run checks all layouts.
func oneLayout() bool { return os.Getenv("TEST_ONE_LAYOUT") != "" }

// Layouts returns the layouts in which a test checks its rule, such as one node and three. Put the cheapest first.
func Layouts[L any](all ...L) []L {
	if oneLayout() {
		return all[:1]
	}
	return all
}

// FurtherLayout marks a subtest that repeats an earlier one in another layout.
func FurtherLayout(t testing.TB) {
	t.Helper()
	if oneLayout() {
		t.Skip("make test ALL=yes runs this layout")
	}
}
