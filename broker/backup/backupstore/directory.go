package backupstore

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/internal/platform"
)

// Directory is a Store at a path, on a file system with hard links. Names have one slash. A system call that hangs
// cannot be canceled.
type Directory string

func (d Directory) path(name string) string {
	return filepath.Join(string(d), filepath.FromSlash(name))
}

// networkErrors are how a network file system reports that its server is away. A soft NFS mount gives EIO.
var networkErrors = []syscall.Errno{syscall.EIO, syscall.ESTALE, syscall.ETIMEDOUT, syscall.EAGAIN, syscall.EHOSTDOWN, syscall.ENOTCONN}

// classify marks the errors of a network file system whose server is away as temporary, so that the request is
// repeated.
func classify(err error) error {
	if errno, ok := errors.AsType[syscall.Errno](err); ok && slices.Contains(networkErrors, errno) {
		return Temporary(err)
	}
	return err
}

// Create implements Store.
func (d Directory) Create(_ context.Context, name string, data []byte) error {
	return classify(createFile(d.path(name), data))
}

// createFile creates a file durably, whole or not at all, and fails if the name is taken. It writes a temporary file
// and links it to the name, because a rename would replace an existing file.
func createFile(name string, data []byte) error {
	dir := filepath.Dir(name)
	if err := platform.MakeDirs(dir); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, filepath.Base(name)+".*"+unfinishedSuffix)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Link(f.Name(), name)
	}
	// Callers rely on an object that exists already, so it must be durable too.
	if failed := errors.Join(os.Remove(f.Name()), platform.SyncPath(dir)); failed != nil {
		return failed
	}
	return err
}

// Read implements Store.
func (d Directory) Read(ctx context.Context, name string, pos int64, p []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	f, err := os.Open(d.path(name))
	if err != nil {
		return classify(err)
	}
	if _, err = f.ReadAt(p, pos); errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return classify(errors.Join(err, f.Close()))
}

// List implements Store, for a prefix that ends at or before the slash. A directory or file that vanishes during the
// listing, as when a chain is pruned, is left out without an error.
func (d Directory) List(_ context.Context, prefix string, each func(name string, size int64)) error {
	dirs, err := os.ReadDir(string(d))
	if err != nil {
		return classify(unlessGone(err))
	}
	for _, dir := range dirs {
		if !dir.IsDir() || !strings.HasPrefix(dir.Name()+"/", prefix) {
			continue
		}
		files, err := os.ReadDir(d.path(dir.Name()))
		if unlessGone(err) != nil {
			return classify(err)
		}
		for _, file := range files {
			info, err := file.Info()
			if unlessGone(err) != nil {
				return classify(err)
			}
			if err == nil && info.Mode().IsRegular() {
				each(dir.Name()+"/"+file.Name(), info.Size())
			}
		}
	}
	return nil
}

// Delete implements Store.
func (d Directory) Delete(ctx context.Context, name string) error {
	if err := unlessGone(os.Remove(d.path(name))); err != nil {
		return classify(err)
	}
	_ = os.Remove(filepath.Dir(d.path(name))) // succeeds only once it is empty
	return ctx.Err()
}

func unlessGone(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
