// Package replay implements the replay command, an ordinary client that copies messages from one topic to another.
// Applications use [github.com/millrace-mq/millrace/client].
package replay
