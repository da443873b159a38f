// Package top implements the commands that monitor a running broker: top for a terminal, and stat for line output.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package top
