package platform

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// MakeDirs durably creates a directory with mode 0700, and the parents that it lacks.
//
// Errors: *fs.PathError.
func MakeDirs(dir string) error { return makeAll(dir, SyncPath) }

// makeAll implements MakeDirs. A new directory survives a crash only once its parent is synced, so it syncs the parent
// of each directory that it creates. Tests replace sync.
func makeAll(dir string, sync func(dir string) error) error {
	parent := filepath.Dir(dir)
	_, err := os.Stat(dir)
	switch {
	case parent == dir:
		return err
	// The directory exists but is empty. The call that created it may have failed or may still be running, so the parent
	// is synced again.
	case err == nil && isEmpty(dir):
		err := sync(parent)
		// A parent that cannot be synced for these reasons shows that someone else has created the directory.
		if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) {
			return nil
		}
		return err
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	if err := makeAll(parent, sync); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return sync(parent)
}

// isEmpty reports whether a directory has no entries. It is false for a path that cannot be listed, and the caller's
// later use of that path reports the error.
func isEmpty(dir string) bool {
	f, err := os.Open(dir + string(filepath.Separator)) // refuses a pipe instead of waiting for it
	if err != nil {
		return false
	}
	defer f.Close() // it was only read
	_, err = f.Readdirnames(1)
	return err == io.EOF
}

// SyncPath is SyncDir for a directory that is not open.
func SyncPath(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(SyncDir(f), f.Close())
}
