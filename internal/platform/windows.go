//go:build windows

package platform

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
	"time"
)

// NewSession returns no attributes.
func NewSession() *syscall.SysProcAttr { return nil }

// NewProcessGroup returns no attributes.
func NewProcessGroup() *syscall.SysProcAttr { return nil }

// SignalGroup is not supported.
func SignalGroup(int, syscall.Signal) error { return errors.ErrUnsupported }

// Resume is not supported.
func Resume(*os.Process) error { return errors.ErrUnsupported }

// SessionOf is not supported.
func SessionOf(int) (int, error) { return 0, errors.ErrUnsupported }

// GroupOf is not supported.
func GroupOf(int) (int, error) { return 0, errors.ErrUnsupported }

// InodeOf knows no inode.
func InodeOf(fs.FileInfo) (Inode, bool) { return Inode{}, false }

// AdoptSocket is not supported.
func AdoptSocket(int) (bool, error) { return false, errors.ErrUnsupported }

// OpenFileLimit is unknown.
func OpenFileLimit() uint64 { return 0 }

// CPUTime returns the processor time that this process has used.
func CPUTime() (user, system time.Duration, err error) {
	self, err := syscall.GetCurrentProcess()
	if err != nil {
		return 0, 0, err
	}
	var created, exited, inKernel, inUser syscall.Filetime
	err = syscall.GetProcessTimes(self, &created, &exited, &inKernel, &inUser)
	return duration(inUser), duration(inKernel), err
}

// duration converts a count of 100 ns.
func duration(t syscall.Filetime) time.Duration {
	return time.Duration(int64(t.HighDateTime)<<32|int64(t.LowDateTime)) * 100
}

// Duplicate is not supported.
func Duplicate(*os.File) (*os.File, error) { return nil, errors.ErrUnsupported }

// RedirectStderr is not supported.
func RedirectStderr(*os.File) error { return errors.ErrUnsupported }
