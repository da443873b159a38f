package backupstore

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/millrace-mq/millrace/internal/base/dirsync"
)

// Directory is a Store at a path, on a file system with hard links. Names have one slash.
type Directory string

func (d Directory) path(name string) string {
	return filepath.Join(string(d), filepath.FromSlash(name))
}

// Create implements Store. A link, unlike a rename, fails if the name is taken.
func (d Directory) Create(_ context.Context, name string, data []byte) error {
	name = d.path(name)
	dir := filepath.Dir(name)
	if err := makeDir(dir); err != nil {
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
	if failed := errors.Join(os.Remove(f.Name()), syncDir(dir)); failed != nil {
		return failed
	}
	return err
}

// makeDir durably creates a directory and its parents.
func makeDir(dir string) error {
	parent := filepath.Dir(dir)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || parent == dir {
		return err
	}
	if err := makeDir(parent); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncDir(parent)
}

func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(dirsync.Sync(f), f.Close())
}

// Read implements Store.
func (d Directory) Read(ctx context.Context, name string, pos int64, p []byte) error {
	f, err := os.Open(d.path(name))
	if err != nil {
		return err
	}
	if _, err = f.ReadAt(p, pos); errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return errors.Join(err, f.Close(), ctx.Err())
}

// List implements Store, for a prefix that ends at or before the slash.
func (d Directory) List(_ context.Context, prefix string, each func(name string, size int64)) error {
	dirs, err := os.ReadDir(string(d))
	if err != nil {
		return unlessGone(err)
	}
	for _, dir := range dirs {
		if !dir.IsDir() || !strings.HasPrefix(dir.Name()+"/", prefix) {
			continue
		}
		files, err := os.ReadDir(d.path(dir.Name()))
		if unlessGone(err) != nil {
			return err
		}
		for _, file := range files {
			info, err := file.Info()
			if unlessGone(err) != nil {
				return err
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
		return err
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
