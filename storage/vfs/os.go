//go:build linux || darwin || dragonfly || freebsd

package vfs

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/internal/platform"
)

// OS returns the tree below the directory dir, which is made with mode 0700 if
// it is missing. Names are resolved by os.Root, which keeps them inside.
//
// *Durability*: a directory made here is durable in its parents on return.
//
// *Bounds*: the tree costs two descriptors, a Sub of it one.
func OS(dir string) (FS, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, pathError("open", dir, err)
	}
	if err := platform.MakeDirs(dir); err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, pathError("open", dir, err)
	}
	d, err := openDisk(root, dir)
	if err != nil {
		return nil, errors.Join(err, root.Close())
	}
	return &osFS{root: root, dir: dir, disk: d, top: true}, nil
}

// osFS is a tree of the real disk.
type osFS struct {
	// immutable
	root *os.Root
	dir  string // the tree's path when it was opened, for errors
	disk *disk  // shared with the tree that this one is a Sub of
	top  bool   // disk.dir is the root of this tree

	// atomic
	closed atomic.Bool
}

// disk is the file system a tree lies on. Trees of one file system share it.
//
// The descriptor stays open for the disk's lifetime, because syncfs reports only the write errors that occurred after
// its descriptor was opened.
type disk struct {
	// immutable
	dir *os.File
	dev uint64

	// guarded by mu
	mu     sync.Mutex
	refs   int
	failed error // the first error of SyncAll; permanent
}

func openDisk(root *os.Root, dir string) (*disk, error) {
	f, err := root.Open(".")
	if err != nil {
		return nil, pathError("open", dir, err)
	}
	fi, err := f.Stat()
	if err != nil {
		return nil, pathError("stat", dir, errors.Join(err, f.Close()))
	}
	return &disk{dir: f, dev: device(fi), refs: 1}, nil
}

func device(fi fs.FileInfo) uint64 {
	return uint64(fi.Sys().(*syscall.Stat_t).Dev)
}

func (d *disk) retain() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.refs++
}

func (d *disk) release() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.refs--; d.refs == 0 {
		return d.dir.Close()
	}
	return nil
}

func (o *osFS) path(name string) string { return filepath.Join(o.dir, name) }

func (o *osFS) err(op, name string, err error) error {
	return pathError(op, o.path(name), err)
}

func (o *osFS) Open(name string) (File, error) {
	return o.open("open", name, os.O_RDONLY)
}

func (o *osFS) OpenWrite(name string) (File, error) {
	return o.open("open", name, os.O_RDWR)
}

func (o *osFS) Create(name string) (File, error) {
	return o.open("create", name, os.O_RDWR|os.O_CREATE|os.O_EXCL)
}

// openFile opens a file without leaving the tree, as os.Root.OpenFile does. For an existing file it first tries
// openBeneath, which needs only one system call. That works only in the top tree, whose directory is the descriptor
// that disk holds.
func (o *osFS) openFile(name string, flag int) (*os.File, error) {
	if o.top && flag&os.O_CREATE == 0 && !o.closed.Load() {
		if f, ok, err := openBeneath(o.disk.dir, name, flag); ok {
			return f, err
		}
	}
	return o.root.OpenFile(name, flag, 0o600)
}

// stat describes a file without leaving the tree, as os.Root.Stat does. In the top tree it first tries statBeneath,
// which needs fewer system calls.
func (o *osFS) stat(name string) (fs.FileInfo, error) {
	if o.top && !o.closed.Load() {
		if fi, ok, err := statBeneath(o.disk.dir, name); ok {
			return fi, err
		}
	}
	return o.root.Stat(name)
}

// open opens a regular file and nothing else.
func (o *osFS) open(op, name string, flag int) (File, error) {
	if err := checkName(op, name); err != nil {
		return nil, err
	}
	f, err := o.openFile(name, flag)
	if err != nil {
		return nil, o.err(op, name, err)
	}
	fi, err := f.Stat()
	if err == nil && !fi.Mode().IsRegular() {
		err = fs.ErrInvalid
		if fi.IsDir() {
			err = syscall.EISDIR
		}
	}
	if err != nil {
		return nil, o.err(op, name, errors.Join(err, f.Close()))
	}
	return newOSFile(f, o.path(name)), nil
}

func (o *osFS) MkdirAll(name string) error {
	if err := checkName("mkdir", name); err != nil {
		return err
	}
	return o.err("mkdir", name, o.root.MkdirAll(name, 0o700))
}

func (o *osFS) Rename(from, to string) error {
	if err := checkName("rename", from); err != nil {
		return err
	}
	if err := checkName("rename", to); err != nil {
		return err
	}
	if from == "." || to == "." {
		return o.err("rename", from, fs.ErrInvalid)
	}
	return renameError(o.path(from), o.path(to), o.root.Rename(from, to))
}

func (o *osFS) Remove(name string) error {
	if err := checkName("remove", name); err != nil {
		return err
	}
	if name == "." {
		return o.err("remove", name, fs.ErrInvalid)
	}
	return o.err("remove", name, o.root.Remove(name))
}

func (o *osFS) RemoveAll(name string) error {
	if err := checkName("remove", name); err != nil {
		return err
	}
	if name == "." {
		return o.err("remove", name, fs.ErrInvalid)
	}
	return o.err("remove", name, o.root.RemoveAll(name))
}

// RemoveInSteps is like RemoveAll, but calls progress after each directory and each large file. Package diskwatch uses
// it to tell a large removal from a blocked one.
func (o *osFS) RemoveInSteps(name string, progress func()) error {
	defer progress()
	info, err := o.root.Lstat(name) // a link is removed, never followed
	if err != nil || !info.IsDir() || name == "." {
		return o.RemoveAll(name)
	}
	// Errors are ignored in these steps, because the final RemoveAll reports whatever stays.
	entries, _ := o.ReadDir(name)
	for _, e := range entries {
		if e.Dir || e.Size >= 1<<20 {
			_ = o.RemoveInSteps(path.Join(name, e.Name), progress) // RemoveAll reports what remains
		}
	}
	return o.RemoveAll(name)
}

func (o *osFS) ReadDir(name string) ([]Entry, error) {
	if err := checkName("readdir", name); err != nil {
		return nil, err
	}
	d, err := o.openFile(name, os.O_RDONLY|syscall.O_DIRECTORY)
	if err != nil {
		return nil, o.err("readdir", name, err)
	}
	entries, err := readEntries(d)
	if err = errors.Join(err, d.Close()); err != nil {
		return nil, o.err("readdir", name, err)
	}
	return entries, nil
}

// readEntries lists an open directory, sorted by name. It reads each entry's size relative to the directory's
// descriptor, and does not follow symbolic links.
func readEntries(d *os.File) ([]Entry, error) {
	names, err := d.Readdirnames(-1)
	if err != nil {
		return nil, err
	}
	entries := make([]Entry, 0, len(names))
	for _, name := range names {
		var st unix.Stat_t
		err := retry(func() error { return unix.Fstatat(int(d.Fd()), name, &st, unix.AT_SYMLINK_NOFOLLOW) })
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed since the names were read
		}
		if err != nil {
			return nil, err
		}
		e := Entry{Name: name, Dir: st.Mode&unix.S_IFMT == unix.S_IFDIR}
		if !e.Dir {
			e.Size = st.Size
		}
		entries = append(entries, e)
	}
	slices.SortFunc(entries, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
	return entries, nil
}

func entry(name string, fi fs.FileInfo) Entry {
	e := Entry{Name: path.Base(name), Dir: fi.IsDir()}
	if !e.Dir {
		e.Size = fi.Size()
	}
	return e
}

func (o *osFS) Stat(name string) (Entry, error) {
	if err := checkName("stat", name); err != nil {
		return Entry{}, err
	}
	fi, err := o.stat(name)
	if err != nil {
		return Entry{}, o.err("stat", name, err)
	}
	return entry(name, fi), nil
}

func (o *osFS) SyncDir(name string) error {
	if err := checkName("syncdir", name); err != nil {
		return err
	}
	f, err := o.root.OpenFile(name, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return o.err("syncdir", name, err)
	}
	return o.err("syncdir", name, errors.Join(platform.SyncDir(f), f.Close()))
}

// SyncAll keeps returning its first error. The kernel reports a failure only once per descriptor, and the trees of one
// file system share that descriptor.
func (o *osFS) SyncAll() error {
	o.disk.mu.Lock()
	defer o.disk.mu.Unlock()
	if o.disk.failed == nil {
		o.disk.failed = syncAll(o.root, o.disk.dir)
	}
	return o.err("syncall", ".", o.disk.failed)
}

func (o *osFS) Space() (free, total uint64, err error) {
	free, total, err = space(o.disk.dir)
	if unavailable(err) {
		return 0, 0, nil
	}
	return free, total, o.err("statfs", ".", err)
}

func (o *osFS) Sub(name string) (FS, error) {
	if err := checkName("sub", name); err != nil {
		return nil, err
	}
	root, err := o.root.OpenRoot(name)
	if err != nil {
		return nil, o.err("sub", name, err)
	}
	d, err := o.diskOf(root, o.path(name))
	if err != nil {
		return nil, errors.Join(err, root.Close())
	}
	return &osFS{root: root, dir: o.path(name), disk: d}, nil
}

// diskOf returns the disk of a tree below o: the same unless another file
// system is mounted there.
func (o *osFS) diskOf(root *os.Root, dir string) (*disk, error) {
	fi, err := root.Stat(".")
	if err != nil {
		return nil, pathError("stat", dir, err)
	}
	if device(fi) != o.disk.dev {
		return openDisk(root, dir)
	}
	o.disk.retain()
	return o.disk, nil
}

func (o *osFS) Close() error {
	if o.closed.Swap(true) {
		return o.err("close", ".", fs.ErrClosed)
	}
	return o.err("close", ".", errors.Join(o.root.Close(), o.disk.release()))
}
