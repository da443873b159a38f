package consume

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"time"
)

const (
	// outputWait is how long the children of a command that has ended may keep its output open.
	outputWait = time.Second
	// lastReadWait is the timeout of the read that empties the pipe afterwards.
	lastReadWait = 250 * time.Millisecond
	// maxPipeBytes is the capacity to which Linux lets a process raise a pipe by default.
	maxPipeBytes = 1 << 20
)

// copyStdout sends a command's standard output to w. Call finish when the command has ended, or has failed to start.
//
// Package exec would discard what is still in the pipe after WaitDelay, even if only a slow w has left it there.
func copyStdout(cmd *exec.Cmd, w io.Writer) (finish func() error) {
	pipe, stdout, err := os.Pipe()
	if err != nil {
		cmd.Err = err // Start returns it
		return func() error { return nil }
	}
	cmd.Stdout = stdout
	copied := make(chan error, 1)
	go func() {
		_, err := io.Copy(w, pipe)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = copyBuffered(w, pipe)
		}
		copied <- errors.Join(err, pipe.Close())
	}()
	return func() error {
		_ = pipe.SetReadDeadline(time.Now().Add(outputWait)) // it fails only if the copy has ended
		return errors.Join(stdout.Close(), <-copied)
	}
}

// copyBuffered copies what a pipe still holds with a single read. It is used once the wait for the pipe's end has
// expired, so that output which a slow w has left there is not lost.
func copyBuffered(w io.Writer, pipe *os.File) error {
	rest := make([]byte, maxPipeBytes)
	if err := pipe.SetReadDeadline(time.Now().Add(lastReadWait)); err != nil {
		return err
	}
	n, err := pipe.Read(rest)
	if errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	if err != nil {
		return err
	}
	_, err = w.Write(rest[:n])
	return err
}
