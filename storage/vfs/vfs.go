// Package vfs is the disk as a small interface: one directory tree of files
// that are read and written at explicit positions, with the few operations a
// log needs to know what is durable.
//
// There are four implementations. OS is a real directory. Mem keeps a tree in memory, remembers what was synced, and
// can simulate a power loss. Volatile is the same tree with a size limit and no such history. Fault wraps another FS
// and injects failures.
//
// # Durability
//
// Nothing written is durable until File.Sync has returned nil, and no create,
// rename or removal is until FS.SyncDir of the directory has. The two are independent: a new file needs both.
//
// # Failure of a sync
//
// A failed Sync, SyncDir or SyncAll says nothing about what reached the disk,
// and the kernel may have forgotten the dirty pages: a later nil does not cover
// the bytes of the failed one. Callers treat it as final.
package vfs

import "io"

// FS is one directory tree.
//
// Names are slash-separated and relative, in the form fs.ValidPath accepts ("." is the root of the tree); others are
// refused with fs.ErrInvalid without any I/O. A name never leads out of the tree, not even through a symbolic link.
//
// *Ownership*: an FS is safe for concurrent use. Files opened from it outlive
// its Close.
//
// *Errors* name the path and match fs.ErrNotExist and fs.ErrExist where those
// apply.
type FS interface {
	// Open opens an existing file for reading.
	Open(name string) (File, error)

	// OpenWrite opens an existing file for reading and writing.
	OpenWrite(name string) (File, error)

	// Create makes a new file with mode 0600 and opens it for reading and
	// writing. *Durability*: the file may vanish until SyncDir of its directory.
	// *Errors*: fs.ErrExist if the name is taken.
	Create(name string) (File, error)

	// MkdirAll makes a directory with mode 0700 and the parents it lacks. One
	// that exists already is no error.
	MkdirAll(name string) error

	// Rename renames from to to, replacing an existing file. A directory is not replaced: fs.ErrExist. *Durability*:
	// after a power loss before SyncDir, to is the complete old or new file.
	Rename(from, to string) error

	// Remove removes a file or an empty directory. Open handles keep working.
	Remove(name string) error

	// RemoveAll removes name and all below it. A name that does not exist is no
	// error. The root itself is refused with fs.ErrInvalid.
	RemoveAll(name string) error

	// ReadDir lists a directory, sorted by name.
	ReadDir(name string) ([]Entry, error)

	// Stat describes a file or directory.
	Stat(name string) (Entry, error)

	// SyncDir makes the creates, renames and removals done in the directory so
	// far durable. It says nothing about the content of the files.
	SyncDir(name string) error

	// SyncAll asks the file system the tree lies on to write everything back.
	// *Durability*: none. On Linux it is syncfs(2), which on XFS need not flush
	// the drive's cache, on FUSE does not reach the daemon, and before Linux 5.8
	// reports no write errors. Use File.Sync and SyncDir.
	SyncAll() error

	// Space returns the bytes of the disk that are free for this process, and its total size. A total of 0 means that
	// the file system does not report it.
	Space() (free, total uint64, err error)

	// Lock takes the exclusive lock on the file name, creating it if necessary, and writes holder into it unless the
	// disk is full. It never waits.
	//
	// Closing the result releases the lock, as does any exit of the process; the file stays. *Bounds*: holder has
	// at most 256 bytes. *Errors*: ErrLocked, with the current holder's text.
	Lock(name, holder string) (io.Closer, error)

	// Sub returns the tree below an existing directory. It is a separate FS and must be closed separately.
	Sub(name string) (FS, error)

	// Close releases the resources of the FS itself.
	Close() error
}

// Entry describes one name of a directory.
type Entry struct {
	Name string // the last element of the path
	Size int64  // bytes; 0 for a directory
	Dir  bool
}

// File is an open file, read and written at explicit positions.
//
// *Ownership*: safe for concurrent use, except that Close must not run concurrently with another call. Buffers passed
// in are not kept and not modified.
//
// *Errors*: fs.ErrClosed after Close. A write to a file from FS.Open fails.
type File interface {
	io.ReaderAt
	io.Closer

	// WriteAt writes all of p at pos, or returns an error and the number of bytes written. *Durability*: none before
	// Sync. *Bounds*: no allocation.
	WriteAt(p []byte, pos int64) (int, error)

	// WritevAt writes the buffers consecutively from pos, or returns an error and the number of bytes written.
	// *Durability*: none before Sync. *Bounds*: no allocation; any number of buffers, including empty ones. Up to 1024
	// buffers take one system call.
	WritevAt(bufs [][]byte, pos int64) (int, error)

	// Sync makes the content written so far and the size durable. The name is
	// made durable by FS.SyncDir.
	Sync() error

	// Truncate sets the size. A longer file reads as zeros in the new part,
	// which has no blocks.
	Truncate(size int64) error

	// Size returns the size in bytes.
	Size() (int64, error)

	// Allocate allocates disk blocks for n bytes from pos, and extends the size to pos+n if it was less. New bytes read
	// as zeros, and existing ones are kept. *Errors*: NoSpace identifies a full disk; some blocks may remain allocated.
	Allocate(pos, n int64) error

	// StartWriteback hints that the range should go to the disk now. It does not wait for the writes to end, but it can
	// block for long while the device's queue is full. *Durability*: none. If a write fails later, the next Sync
	// reports that. *Bounds*: n = 0 means to the end of the file.
	StartWriteback(pos, n int64) error

	// DropCache hints that clean cached pages of the file are not needed, so
	// that the next reads come from the disk.
	DropCache() error

	// ReadAhead hints that the range will be read soon. *Bounds*: n = 0 means
	// to the end of the file.
	ReadAhead(pos, n int64) error

	// Map maps the first size bytes. *Bounds*: size is greater than 0 and at
	// most the size of the file. *Ownership*: the mapping outlives Close of the
	// file and is closed on its own; the file is not truncated below size
	// before that. Where the file cannot be mapped the result is a copy.
	Map(size int64, writable bool) (Mapping, error)

	// Fd returns the descriptor for sendfile and similar calls, valid until Close. If there is none, ok is false and
	// the caller must copy.
	Fd() (fd uintptr, ok bool)
}

// Mapping is a part of a file mapped into memory.
type Mapping interface {
	// Bytes returns the memory. A store may fault unless the mapping is writable, and never reaches the file: its page
	// becomes a private copy. Whether later writes to the file show in other pages is undefined.
	Bytes() []byte

	// Forget drops the private copies of the pages from the one that holds byte from up to, but excluding, the one that
	// holds byte to, or to the end if to is at least the size. The caller must have written their bytes to the file, so
	// concurrent readers see no change. It is a hint: the system may keep them, for example if the memory is locked.
	Forget(from, to int64)

	// Close unmaps. The memory must not be touched afterwards. A second Close
	// does nothing.
	Close() error
}

// wholePages returns the byte range that Mapping.Forget affects in a mapping of size bytes.
func wholePages(from, to, size, page int64) (int64, int64) {
	if from >= size {
		return 0, 0
	}
	if to >= size {
		return from - from%page, size
	}
	return from - from%page, to - to%page
}
