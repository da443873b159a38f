// Package top implements the commands that monitor a running broker: top for a terminal, and stat for line output.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package top
