// Package groups implements the commands that list, show, seek and delete consumer groups, and the lag lookup of
// check lag.
// Applications use [github.com/millrace-mq/millrace/client].
package groups
