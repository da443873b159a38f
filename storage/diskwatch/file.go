package diskwatch

import "github.com/millrace-mq/millrace/storage/vfs"

// file is an open file of a Disk.
type file struct {
	inner vfs.File
	disk  *Disk
	name  string // as it was opened
}

// observed returns the file of a Disk that f is or wraps, or nil.
func observed(f vfs.File) *file {
	for {
		switch outer := f.(type) {
		case *file:
			return outer
		case interface{ Unwrap() vfs.File }:
			f = outer.Unwrap()
		default:
			return nil
		}
	}
}

// Begin announces a system call that reads a range through the descriptor of f, which may be nil. Timer.End must follow.
func Begin(f vfs.File, op Op, pos, size int64) Timer {
	w := observed(f)
	if w == nil {
		return Timer{}
	}
	return w.disk.begin(call{op: op, name: w.name, pos: pos, size: size})
}

func (f *file) begin(op Op) Timer { return f.disk.begin(call{op: op, name: f.name}) }

func (f *file) Fd() (uintptr, bool) { return f.inner.Fd() }

func (f *file) ReadAt(p []byte, pos int64) (int, error) {
	timer := Begin(f, Read, pos, int64(len(p)))
	n, err := f.inner.ReadAt(p, pos)
	return n, timer.End(err)
}

func (f *file) WriteAt(p []byte, pos int64) (int, error) {
	timer := f.begin(write)
	n, err := f.inner.WriteAt(p, pos)
	return n, timer.End(err)
}

func (f *file) WritevAt(bufs [][]byte, pos int64) (int, error) {
	timer := f.begin(write)
	n, err := f.inner.WritevAt(bufs, pos)
	return n, timer.End(err)
}

func (f *file) Sync() error {
	timer := f.begin(Flush)
	defer f.disk.flushed(f.disk.now())
	return timer.End(f.inner.Sync())
}

func (f *file) Truncate(size int64) error {
	timer := f.begin(write)
	return timer.End(f.inner.Truncate(size))
}

func (f *file) Size() (int64, error) {
	timer := f.begin(stat)
	size, err := f.inner.Size()
	return size, timer.End(err)
}

func (f *file) Allocate(pos, n int64) error {
	timer := f.begin(write)
	return timer.End(f.inner.Allocate(pos, n))
}

func (f *file) StartWriteback(pos, n int64) error {
	timer := f.begin(hint)
	return timer.End(f.inner.StartWriteback(pos, n))
}

func (f *file) DropCache() error {
	timer := f.begin(hint)
	return timer.End(f.inner.DropCache())
}

func (f *file) ReadAhead(pos, n int64) error {
	timer := f.begin(hint)
	return timer.End(f.inner.ReadAhead(pos, n))
}

func (f *file) Map(size int64, writable bool) (vfs.Mapping, error) {
	timer := f.begin(Read)
	m, err := f.inner.Map(size, writable)
	return m, timer.End(err)
}

func (f *file) Close() error {
	timer := f.begin(closeFile)
	return timer.End(f.inner.Close())
}
