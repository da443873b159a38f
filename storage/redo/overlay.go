package redo

import (
	"errors"
	"io"
	"path"
	"sort"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// Overlay is a data directory as a replay of its journal would leave it, for tools that must not change it. Only
// what is opened for reading is affected.
type Overlay struct {
	vfs.FS
	Contents *Contents
}

// Open opens a file with its records laid over it.
func (o Overlay) Open(name string) (vfs.File, error) {
	f, err := o.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return o.Contents.Over(name, f), nil
}

// Stat counts records beyond the end of a file in its size.
func (o Overlay) Stat(name string) (vfs.Entry, error) {
	e, err := o.FS.Stat(name)
	if err == nil {
		e.Size = sizeWith(e.Size, o.Contents.extents(name))
	}
	return e, err
}

// ReadDir gives sizes as Stat does.
func (o Overlay) ReadDir(name string) ([]vfs.Entry, error) {
	list, err := o.FS.ReadDir(name)
	for i, e := range list {
		list[i].Size = sizeWith(e.Size, o.Contents.extents(path.Join(name, e.Name)))
	}
	return list, err
}

func sizeWith(size int64, list []extent) int64 {
	if len(list) == 0 {
		return size
	}
	return max(size, list[len(list)-1].end())
}

// Over returns f, the segment at name, with its records laid over what ReadAt and Size return.
func (c *Contents) Over(name string, f vfs.File) vfs.File {
	if list := c.extents(name); len(list) > 0 {
		return overlaid{f, list}
	}
	return f
}

type overlaid struct {
	vfs.File
	list []extent
}

func (f overlaid) Size() (int64, error) {
	size, err := f.File.Size()
	return sizeWith(size, f.list), err
}

// Fd returns no descriptor, because a read through it would miss the journal's records.
func (f overlaid) Fd() (uintptr, bool) { return 0, false }

// ReadAt reads the file, and then copies the journal's records over the result. Records beyond the end of the file
// extend it, with zeros in any gap.
func (f overlaid) ReadAt(p []byte, pos int64) (int, error) {
	n, err := f.File.ReadAt(p, pos)
	if err != nil && !errors.Is(err, io.EOF) {
		return n, err
	}
	clear(p[n:])
	first := sort.Search(len(f.list), func(i int) bool { return f.list[i].end() > pos })
	for _, e := range f.list[first:] {
		if e.pos >= pos+int64(len(p)) {
			break
		}
		copy(p[max(0, e.pos-pos):], e.bytes[max(0, pos-e.pos):])
	}
	if n = int(min(int64(len(p)), sizeWith(pos+int64(n), f.list)-pos)); n < len(p) {
		return n, io.EOF
	}
	return n, nil
}
