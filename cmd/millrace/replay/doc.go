// Package replay implements the replay command, an ordinary client that copies messages from one topic to another.
// A copy on the server would need a stored table of tasks. Each copy has its source's address in a header, so a repeated
// replay needs no state file.
//
// Each source partition has its own producer name, so overlapping replays fence each other, and others do not.
package replay
