// Package queues implements the commands for waiting, delayed and dead messages and for traces.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package queues
