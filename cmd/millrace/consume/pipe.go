package consume

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
)

// This file hands messages to the program behind a pipe one at a time, so that only those that it has read are acked or
// committed. A program reads whatever the pipe holds into its own buffer, so the pipe must never hold a second message.

// pipeHelp is the help text on pipes.
const pipeHelp = "# Piping into a program\n" +
	"With -g or --queue, a pipe gets one message at a time, which is committed or acknowledged once the program has " +
	"read it. To wait until the program has succeeded, use --exec.\n" +
	"This needs Linux. Other systems refuse a pipe without -n, and count a message as read once it is in the pipe.\n"

// errUnwatchedPipe refuses a pipe on a system that cannot tell what the program has read.
var errUnwatchedPipe = errors.New("on this system, messages in a pipe are lost if the program exits before it reads them; " +
	"use --exec, redirect to a file, or pass -n with the number that the program reads")

// drainsIntoPipe reports whether a group member or queue worker would commit or ack any number of messages by writing
// them to w, which is a pipe or a socket.
func (o *consumeOptions) drainsIntoPipe(w io.Writer) bool {
	printsAndSettles := o.exec == "" && !o.count && !o.queue.noAck
	f, isFile := display.Raw(w).(*os.File)
	if !printsAndSettles || o.maxMessages > 0 || !isFile {
		return false
	}
	info, err := f.Stat() // if it fails, so will the first write
	return err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
}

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
