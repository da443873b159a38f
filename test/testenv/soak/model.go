package soak

import (
	"os"
	"strconv"
	"testing"
)

// This file sets the seed and length of the tests that compare a state machine with a model.

// Seed returns MILLRACE_SEED, or a fixed default, and logs it.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed, err := strconv.ParseUint(os.Getenv("MILLRACE_SEED"), 10, 64)
	if err != nil {
		seed = 20261130
	}
	t.Logf("MILLRACE_SEED=%d", seed)
	return seed
}

// Steps returns a test's number of steps, multiplied by MILLRACE_TIMES, and logs it.
func Steps(t testing.TB, usual int) int {
	t.Helper()
	if n, err := strconv.Atoi(os.Getenv("MILLRACE_TIMES")); err == nil {
		usual *= n
	}
	t.Logf("%d steps", usual)
	return usual
}
