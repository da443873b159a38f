// Package queues implements the commands for waiting, delayed and dead messages and for traces.
// Applications use [github.com/millrace-mq/millrace/client].
package queues
