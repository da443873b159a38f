// Package wait has lists of waiters for a partition's end to advance. A waiter needs no goroutine.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package wait
