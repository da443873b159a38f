// Package soak sizes simulations. `make soak` runs all of their cases, and `make test` a fixed share.
package soak

import (
	"os"
	"testing"
)

// Enabled reports whether this is the long run, which sets TEST_SOAK.
func Enabled() bool { return os.Getenv("TEST_SOAK") != "" }

// Step returns the distance between the cases that a simulation tries: 1 in the long run, otherwise step.
// With -short, which the run under the race detector uses, it is 3*step+1.
func Step(step int) int {
	switch {
	case Enabled():
		return 1
	case testing.Short():
		return 3*step + 1
	}
	return step
}

// Size returns long in the long run, and usual otherwise.
func Size(usual, long int) int {
	if Enabled() {
		return long
	}
	return usual
}

// Exhaustive marks a test that tries many cases one after the other. -short leaves it out, because the
// race detector makes it ten times slower and has little concurrency to observe in it.
func Exhaustive(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("exhaustive test")
	}
}
