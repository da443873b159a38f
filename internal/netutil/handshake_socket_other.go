//go:build !unix

package netutil

// inputEnded is never called, because only clients run on these systems.
func inputEnded(uintptr) bool { return false }
