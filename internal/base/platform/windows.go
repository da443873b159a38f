//go:build windows

package platform

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
	"time"
)

// These are documented in unix.go.

func NewSession() *syscall.SysProcAttr      { return nil }
func NewProcessGroup() *syscall.SysProcAttr { return nil }
func SignalGroup(int, syscall.Signal) error { return errors.ErrUnsupported }
func Resume(*os.Process) error              { return errors.ErrUnsupported }
func SessionOf(int) (int, error)            { return 0, errors.ErrUnsupported }
func GroupOf(int) (int, error)              { return 0, errors.ErrUnsupported }
func InodeOf(fs.FileInfo) (Inode, bool)     { return Inode{}, false }
func AdoptSocket(int) (bool, error)         { return false, errors.ErrUnsupported }
func OpenFileLimit() uint64                 { return 0 }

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
