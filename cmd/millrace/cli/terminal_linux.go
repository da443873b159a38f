package cli

import (
	"os"

	"golang.org/x/sys/unix"
)

// isDevice reports whether f is a terminal. Not every character device is: /dev/null, for example.
func isDevice(f *os.File) bool {
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}

// readable waits until f has data or is at EOF. The timeout is in milliseconds.
func readable(f *os.File, millis int) (bool, error) {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLIN}}, millis)
	if err == unix.EINTR {
		return false, nil
	}
	return n > 0, err
}

// keysAtOnce disables line buffering and echo on f. Ctrl-C still sends a signal.
func keysAtOnce(f *os.File) (restore func() error, err error) {
	fd := int(f.Fd())
	before, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return nil, err
	}
	now := *before
	now.Lflag &^= unix.ICANON | unix.ECHO
	now.Cc[unix.VMIN], now.Cc[unix.VTIME] = 1, 0
	return func() error { return unix.IoctlSetTermios(fd, unix.TCSETS, before) }, unix.IoctlSetTermios(fd, unix.TCSETS, &now)
}

// terminalSize returns the size of a terminal, or 0 if it is unknown.
func terminalSize(f *os.File) (columns, lines int) {
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	if err != nil {
		return 0, 0
	}
	return int(size.Col), int(size.Row)
}
