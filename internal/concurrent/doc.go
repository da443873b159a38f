// Package concurrent has small tools for goroutines: bounded parallel loops, a sleep that can be cancelled, wake-up
// signals, times that keep their order, and values that only a lock can reach.
package concurrent
