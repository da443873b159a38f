package platform

import (
	"errors"
	"os"
	"runtime"
	"syscall"
)

// This file makes the entries of a directory durable.

// SyncDir calls fsync on an open directory. A file system that has no fsync for directories (SMB and some
// shared folders answer EINVAL) is not an error: no other call could do more there.
//
// Errors: every other error of fsync.
func SyncDir(dir *os.File) error {
	if runtime.GOOS == "windows" { // FlushFileBuffers needs write access, and os.Open does not ask for it
		return nil
	}
	err := dir.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}
