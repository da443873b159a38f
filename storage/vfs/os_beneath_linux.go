package vfs

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// openBeneath opens name below dir with one system call, where os.Root needs two for each element of the path. It
// follows no symbolic link. ok is false for any outcome but success and a missing file: os.Root then decides, so
// that a kernel without openat2 (before 5.6), a seccomp filter and a link all behave as they do there.
func openBeneath(dir *os.File, name string, flag int) (f *os.File, ok bool, err error) {
	if flag != unix.O_PATH { // openat2 refuses O_LARGEFILE with O_PATH
		flag |= unix.O_LARGEFILE
	}
	how := unix.OpenHow{Flags: uint64(flag | unix.O_CLOEXEC), Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS}
	var fd int
	err = control(dir, func(dirfd int) (err error) {
		fd, err = unix.Openat2(dirfd, name, &how)
		return err
	})
	if err != nil {
		return nil, err == unix.ENOENT, err
	}
	return os.NewFile(uintptr(fd), name), true, nil
}

// statBeneath is openBeneath for a stat.
func statBeneath(dir *os.File, name string) (fi fs.FileInfo, ok bool, err error) {
	f, ok, err := openBeneath(dir, name, unix.O_PATH)
	if f == nil {
		return nil, ok, err
	}
	fi, err = f.Stat()
	return fi, true, errors.Join(err, f.Close())
}
