// Package benchmark implements the bench commands: loads, scenarios and the limits of the machine.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package benchmark
