// Package queues implements the commands for queues, for their waiting, delayed and dead jobs, and for traces.
package queues
