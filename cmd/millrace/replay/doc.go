// Package replay implements the replay command, an ordinary client that copies messages from one topic to another.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package replay
