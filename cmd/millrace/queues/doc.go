// Package queues implements the commands for queues, for their waiting, delayed and dead jobs, for recurring schedules,
// and for traces and searches.
package queues
