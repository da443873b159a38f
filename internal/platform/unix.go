//go:build unix

package platform

import (
	"io/fs"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// NewSession returns the attributes of a process that leads its own session.
func NewSession() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setsid: true} }

// NewProcessGroup returns the attributes of a process that leads its own process group.
func NewProcessGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// SignalGroup sends a signal to a process group.
func SignalGroup(group int, signal syscall.Signal) error { return syscall.Kill(-group, signal) }

// Resume continues a suspended process.
func Resume(p *os.Process) error { return p.Signal(syscall.SIGCONT) }

// SessionOf returns the session of a process.
func SessionOf(pid int) (int, error) { return unix.Getsid(pid) }

// GroupOf returns the process group of a process.
func GroupOf(pid int) (int, error) { return unix.Getpgid(pid) }

// InodeOf returns the inode of a file of the operating system.
func InodeOf(info fs.FileInfo) (Inode, bool) {
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return Inode{}, false
	}
	return Inode{Device: uint64(stat.Dev), Number: uint64(stat.Ino), Owner: stat.Uid}, true
}

// AdoptSocket keeps child processes from inheriting a descriptor, and reports whether it is a stream socket.
func AdoptSocket(fd int) (stream bool, err error) {
	unix.CloseOnExec(fd)
	kind, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	return kind == unix.SOCK_STREAM, err
}

// CPUTime returns the processor time that this process has used.
func CPUTime() (user, system time.Duration, err error) {
	var usage unix.Rusage
	err = unix.Getrusage(unix.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano()), time.Duration(usage.Stime.Nano()), err
}

// OpenFileLimit returns the soft limit of open files, or 0 if it is unknown.
func OpenFileLimit() uint64 {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil {
		return 0
	}
	return uint64(limit.Cur)
}

// Duplicate returns another descriptor of a file, above the standard ones, which child processes do not inherit.
func Duplicate(file *os.File) (*os.File, error) {
	fd, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, unix.Stderr+1)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), file.Name()), nil
}

// RedirectStderr makes descriptor 2 refer to a file.
func RedirectStderr(to *os.File) error { return unix.Dup2(int(to.Fd()), unix.Stderr) }
