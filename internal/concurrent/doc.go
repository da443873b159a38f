// Package concurrent has small tools for goroutines: bounded parallel loops, a sleep that can be cancelled, wake-up
// signals, times that keep their order, values that only a lock can reach, and early growth of a stack.
package concurrent
