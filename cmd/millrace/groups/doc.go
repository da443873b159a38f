// Package groups implements the commands that list, show, seek and delete consumer groups, and the lag lookup of
// check lag.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package groups
