// Package concurrent has small tools for goroutines: bounded parallel loops, a sleep that can be cancelled, wake-up
// signals, and values that only a lock can reach.
package concurrent
