package storage

import (
	"io"
	"sync"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// This file gives a log access to its directory only for as long as the log is open.
//
// A closed log's directory can be opened again, or be deleted and given to a new replica whose files have the same names.
// A reader or background task that outlives the old log must not open, create or remove those.

type directory struct {
	vfs.FS
	errClosed error

	mu      sync.Mutex // guards closed, and orders the start of a call against Close
	closed  bool
	running sync.WaitGroup
}

// openLogDir returns the tree below dir. After its Close, every call that takes a name fails with errClosed. Open files keep
// working.
func openLogDir(fsys vfs.FS, dir string, errClosed error) vfs.FS {
	return &directory{FS: vfs.Folder(fsys, dir), errClosed: errClosed}
}

// Close waits for the calls that are running, so none of them takes effect afterwards. It returns nil.
func (d *directory) Close() error {
	d.mu.Lock()
	d.closed = true
	d.mu.Unlock()
	d.running.Wait()
	return nil
}

// use runs one operation on a name in the log's directory, and makes Close wait until it has ended. After Close it
// returns errClosed instead, because the directory may by then belong to another log.
func use[T any](d *directory, name string, call func(name string) (T, error)) (result T, err error) {
	d.mu.Lock()
	if d.closed {
		d.mu.Unlock()
		return result, d.errClosed // no *fs.PathError, which callers take for a failure of the disk
	}
	d.running.Add(1)
	d.mu.Unlock()
	defer d.running.Done()
	return call(name)
}

// change calls use for an operation that returns only an error.
func (d *directory) change(name string, call func(name string) error) error {
	_, err := use(d, name, func(name string) (struct{}, error) { return struct{}{}, call(name) })
	return err
}

func (d *directory) Open(name string) (vfs.File, error)       { return use(d, name, d.FS.Open) }
func (d *directory) OpenWrite(name string) (vfs.File, error)  { return use(d, name, d.FS.OpenWrite) }
func (d *directory) Create(name string) (vfs.File, error)     { return use(d, name, d.FS.Create) }
func (d *directory) ReadDir(name string) ([]vfs.Entry, error) { return use(d, name, d.FS.ReadDir) }
func (d *directory) Stat(name string) (vfs.Entry, error)      { return use(d, name, d.FS.Stat) }
func (d *directory) Sub(name string) (vfs.FS, error)          { return use(d, name, d.FS.Sub) }
func (d *directory) MkdirAll(name string) error               { return d.change(name, d.FS.MkdirAll) }
func (d *directory) Remove(name string) error                 { return d.change(name, d.FS.Remove) }
func (d *directory) RemoveAll(name string) error              { return d.change(name, d.FS.RemoveAll) }
func (d *directory) SyncDir(name string) error                { return d.change(name, d.FS.SyncDir) }

func (d *directory) Rename(from, to string) error {
	return d.change(from, func(from string) error { return d.FS.Rename(from, to) })
}

func (d *directory) Lock(name, holder string) (io.Closer, error) {
	return use(d, name, func(name string) (io.Closer, error) { return d.FS.Lock(name, holder) })
}
