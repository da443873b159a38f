// Package verb has what the subcommands that call a broker share: the connection, flags for settings and partitions,
// confirmation of destructive actions, and hints for errors.
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package verb
