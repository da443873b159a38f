// Package benchmark implements the bench commands: loads, scenarios and the limits of the machine.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package benchmark
