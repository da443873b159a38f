package consume

import (
	"errors"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/internal/display"
)

// deferSIGPIPE makes writes to w fail with EPIPE instead of killing the process, if w is standard output. The caller
// passes its final error to resume, which lets the signal end the process after all.
func deferSIGPIPE(w io.Writer) (resume func(error)) {
	if display.Raw(w) != io.Writer(os.Stdout) {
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
	f, ok := display.Raw(w).(*os.File)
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

// pipe is an output from which another program reads: a pipe, or a local socket, which some programs use in its place.
type pipe struct {
	fd          int
	unreadQuery uint // the ioctl that tells how much is unread
	wakes       bool // the pipe is writable only while it is empty, so poll can wait for that
}

// The bounds of one wait for the reader.
const (
	minPipeWait = 10 * time.Microsecond
	maxPipeWait = 50 * time.Millisecond
)

// openPipe returns the pipe that w writes to, or nil if w is something else. w must stay open while the pipe is used.
func openPipe(w io.Writer) (p *pipe) {
	f, ok := display.Raw(w).(*os.File)
	if !ok {
		return nil
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return nil
	}
	_ = raw.Control(func(fd uintptr) { p = pipeOf(int(fd)) }) // it fails only for a closed file, and so will the first write
	return p
}

func pipeOf(fd int) *pipe {
	if domain, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); err == nil && domain == unix.AF_UNIX {
		return &pipe{fd: fd, unreadQuery: unix.SIOCOUTQ}
	}
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0); err != nil {
		return nil
	}
	// A pipe of one page is full as long as it holds a byte. One that holds more than a page already cannot shrink.
	_, err := unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, os.Getpagesize())
	return &pipe{fd: fd, unreadQuery: unix.TIOCINQ, wakes: err == nil}
}

// awaitEmpty waits briefly for the reader, and reports whether it has read everything. round counts the earlier calls
// for the same data, and lengthens the wait where the kernel cannot end it.
//
// Errors: EPIPE if the reader is gone and has left data unread.
func (p *pipe) awaitEmpty(round int) (empty bool, err error) {
	events, wait := int16(unix.POLLOUT), maxPipeWait
	if !p.wakes {
		events, wait = 0, min(minPipeWait*time.Duration(1+round), maxPipeWait)
	}
	happened, err := p.poll(events, wait)
	if err != nil {
		return false, err
	}
	unread, err := unix.IoctlGetUint32(p.fd, p.unreadQuery)
	if err != nil {
		return false, os.NewSyscallError("ioctl", err)
	}
	lost := unread > 0 && happened&unix.POLLERR != 0
	if unread == 0 && p.unreadQuery == unix.SIOCOUTQ {
		// Closing a socket discards what is unread, after it has reported an error to the writer.
		if happened, err = p.poll(0, 0); err != nil {
			return false, err
		}
		lost = happened&unix.POLLERR != 0
	}
	if lost {
		return false, os.NewSyscallError("write", syscall.EPIPE)
	}
	return unread == 0, nil
}

// poll waits for one of events or for the reader's end, and returns what has happened.
func (p *pipe) poll(events int16, wait time.Duration) (happened int16, err error) {
	fds := [1]unix.PollFd{{Fd: int32(p.fd), Events: events}}
	timeout := unix.NsecToTimespec(int64(wait))
	for {
		if _, err := unix.Ppoll(fds[:], &timeout, nil); !errors.Is(err, unix.EINTR) {
			return fds[0].Revents, os.NewSyscallError("poll", err)
		}
	}
}
