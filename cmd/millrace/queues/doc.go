// Package queues implements the commands for waiting, delayed and dead messages and for traces.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package queues
