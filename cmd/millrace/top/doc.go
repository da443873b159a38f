// Package top implements the commands that monitor a running broker: top for a terminal, and stat for line output.
// Applications use [github.com/millrace-mq/millrace/client].
package top
