package consume

import (
	"errors"
	"io"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/internal/base/safetext"
)

// deferSIGPIPE makes writes to w fail with EPIPE instead of killing the process, if w is standard output. The caller
// passes its final error to resume, which lets the signal end the process after all.
func deferSIGPIPE(w io.Writer) (resume func(error)) {
	if safetext.Raw(w) != io.Writer(os.Stdout) {
		return func(error) {}
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGPIPE)
	return func(err error) {
		signal.Stop(signals)
		if errors.Is(err, syscall.EPIPE) && brokenPipe(w) {
			_, _ = os.Stdout.WriteString("\n") // raises the signal
		}
	}
}

// brokenPipe reports whether w is a pipe that has no reader.
func brokenPipe(w io.Writer) (broken bool) {
	f, ok := safetext.Raw(w).(*os.File)
	if !ok {
		return false
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) {
		fds := []unix.PollFd{{Fd: int32(fd)}}
		_, err := unix.Poll(fds, 0)
		broken = err == nil && fds[0].Revents&unix.POLLERR != 0
	})
	return err == nil && broken
}
