package consume

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
)

// A group member or queue worker that prints its messages commits or acks them without knowing whether they were handled.
// This file refuses the outputs with which that can lose several messages. If a pipe is allowed, it gets one
// message at a time, so that only those that the program has read are acked or committed. A program reads whatever the
// pipe holds into its own buffer, so the pipe must never hold a second message.

// pipeHelp is the help text on pipes.
const pipeHelp = "# Piping into a program\n" +
	"With -g or --queue, a printed message is committed or acknowledged even if the program that reads it fails. So " +
	"a pipe and the null device are refused without --auto-ack, except with -n 1. To wait until a program has succeeded, use --exec.\n" +
	"On Linux, a pipe gets one message at a time, and a message counts as printed once the program has read it. " +
	"At SIGTERM, the program has 1 s to read the last one. On other systems, a message counts as printed once it is in the pipe.\n"

// checkOutput refuses a group member or queue worker that would commit or ack several messages by writing them to
// w, if w is a pipe or discards them. The writer of a pipe sees only the first program of a pipeline, which may be a
// filter that reads on after the last one has failed.
func (o *consumeOptions) checkOutput(w io.Writer) error {
	printsAndSettles := o.exec == "" && !o.queue.noAck
	takesOne := o.maxMessages == 1 // as in job=$(millrace consume …), whose caller sees what became of that message
	f, isFile := display.Raw(w).(*os.File)
	if !printsAndSettles || takesOne || o.autoAck || !isFile {
		return nil
	}
	info, err := f.Stat()
	if err != nil { // the first write will fail too
		return nil
	}
	const remedy = "run a command for each message with --exec CMD, write to a file, or accept the loss with --auto-ack"
	switch {
	case info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0:
		return errors.New("messages that are printed into a pipe count as handled, even if a program behind it fails; " + remedy)
	case isNullDevice(info): // the Go runtime opens it in place of a closed standard output
		return errors.New("standard output is closed or discarded, and printed messages count as handled; " + remedy)
	}
	return nil
}

func isNullDevice(info os.FileInfo) bool {
	null, err := os.Stat(os.DevNull)
	return err == nil && os.SameFile(info, null)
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
