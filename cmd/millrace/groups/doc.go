// Package groups implements the commands that list, show, seek and delete consumer groups, and the lag lookup of
// check lag.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package groups
