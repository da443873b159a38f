//go:build !linux

package freeport

import "testing"

// Reserve returns port 0, because only Linux lets a listener share its address with a reserving socket.
func Reserve(testing.TB) string { return "127.0.0.1:0" }
