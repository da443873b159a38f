// Package benchmark implements the bench commands: loads, scenarios and the limits of the machine.
// Applications use [github.com/millrace-mq/millrace/client].
package benchmark
