// Package wait has lists of waiters for a partition's end to advance. A waiter needs no goroutine.
package wait
