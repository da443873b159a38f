// Package queues implements the commands for waiting, delayed and dead messages and for traces.
package queues
