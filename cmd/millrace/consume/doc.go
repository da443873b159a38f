// Package consume implements the consume command: it reads a topic, alone, as a member of a group, or as a worker of a
// queue.
package consume
