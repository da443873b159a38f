package consume

import (
	"context"
	"errors"
	"time"
)

// This file hands messages to the program behind a pipe one at a time, so that only those that it has read are acked or
// committed. A program reads whatever the pipe holds into its own buffer, so the pipe must never hold a second message.

// pipeHelp is the help text on pipes.
const pipeHelp = "# Piping into a program\n" +
	"With -g or --queue, a pipe gets one message at a time, which is committed or acknowledged once the program has " +
	"read it. To wait until the program has succeeded, use --exec.\n"

// readGrace is how long a stopping consumer waits for the program to read the message in the pipe.
const readGrace = time.Second

// errUnread means that the consumer stops before the program has read the last message.
var errUnread = errors.New("the program has not read the message")

// awaitRead returns once the program has read everything that was written. A nil pipe stands for an output that needs
// no reader, such as a file.
//
// Errors: EPIPE if the program has closed the pipe; errUnread, readGrace after stop has ended.
func (p *pipe) awaitRead(stop context.Context) error {
	if p == nil {
		return nil
	}
	var stopped time.Time
	for round := 0; ; round++ {
		empty, err := p.awaitEmpty(round)
		switch {
		case empty || err != nil:
			return err
		case stop.Err() == nil:
		case stopped.IsZero():
			stopped = time.Now()
		case time.Since(stopped) >= readGrace:
			return errUnread
		}
	}
}
