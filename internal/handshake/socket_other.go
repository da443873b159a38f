//go:build !unix

package handshake

// inputEnded is never called, because only clients run on these systems.
func inputEnded(uintptr) bool { return false }
