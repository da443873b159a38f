// Package replay implements the replay command, an ordinary client that copies messages from one topic to another.
package replay
