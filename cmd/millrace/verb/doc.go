// Package verb has what the subcommands that call a broker share: the connection, flags for settings and partitions,
// confirmation of destructive actions, and hints for errors.
package verb
