package diskwatch

import (
	"io"
	"path"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// tree implements vfs.FS for a Disk and its Subs.
type tree struct {
	fsys vfs.FS
	disk *Disk
	dir  string // below the root of the Disk; empty for the root
}

func (t *tree) path(name string) string {
	if t.dir == "" {
		return name
	}
	return path.Join(t.dir, name)
}

func (t *tree) begin(op Op, name string) Timer { return t.disk.begin(call{op: op, name: t.path(name)}) }

func (t *tree) open(op Op, name string, how func(string) (vfs.File, error)) (vfs.File, error) {
	timer := t.begin(op, name)
	f, err := how(name)
	if err := timer.End(err); err != nil {
		return nil, err
	}
	return &file{inner: f, disk: t.disk, name: t.path(name)}, nil
}

func (t *tree) Open(name string) (vfs.File, error) { return t.open(open, name, t.fsys.Open) }

func (t *tree) OpenWrite(name string) (vfs.File, error) { return t.open(open, name, t.fsys.OpenWrite) }

func (t *tree) Create(name string) (vfs.File, error) { return t.open(create, name, t.fsys.Create) }

// unlink runs a call that removes or renames name. If it succeeds, the failed reads of the files there are forgotten.
func (t *tree) unlink(op Op, name string, how func(Timer) error) error {
	timer := t.begin(op, name)
	err := timer.End(how(timer))
	if err == nil {
		t.disk.forget(t.path(name))
	}
	return err
}

func (t *tree) Rename(from, to string) error {
	return t.unlink(rename, from, func(Timer) error { return t.fsys.Rename(from, to) })
}

func (t *tree) Remove(name string) error {
	return t.unlink(remove, name, func(Timer) error { return t.fsys.Remove(name) })
}

// StepRemover is implemented by vfs.OS. Removing a large topic takes minutes on a working disk, so each step is timed
// separately.
type StepRemover interface {
	RemoveInSteps(name string, progress func()) error
}

func (t *tree) RemoveAll(name string) error {
	return t.unlink(remove, name, func(timer Timer) error {
		if fsys, ok := t.fsys.(StepRemover); ok {
			return fsys.RemoveInSteps(name, timer.restart)
		}
		return t.fsys.RemoveAll(name)
	})
}

func (t *tree) Sub(name string) (vfs.FS, error) {
	timer := t.begin(open, name)
	sub, err := t.fsys.Sub(name)
	if err := timer.End(err); err != nil {
		return nil, err
	}
	return &tree{fsys: sub, disk: t.disk, dir: t.path(name)}, nil
}

func (t *tree) MkdirAll(name string) error {
	timer := t.begin(create, name)
	return timer.End(t.fsys.MkdirAll(name))
}

func (t *tree) ReadDir(name string) ([]vfs.Entry, error) {
	timer := t.begin(list, name)
	entries, err := t.fsys.ReadDir(name)
	return entries, timer.End(err)
}

func (t *tree) Stat(name string) (vfs.Entry, error) {
	timer := t.begin(stat, name)
	entry, err := t.fsys.Stat(name)
	return entry, timer.End(err)
}

func (t *tree) SyncDir(name string) error {
	timer := t.begin(Flush, name)
	return timer.End(t.fsys.SyncDir(name))
}

func (t *tree) SyncAll() error {
	timer := t.begin(Flush, ".")
	return timer.End(t.fsys.SyncAll())
}

func (t *tree) Space() (uint64, uint64, error) {
	timer := t.begin(stat, ".")
	free, total, err := t.fsys.Space()
	return free, total, timer.End(err)
}

func (t *tree) Lock(name, holder string) (io.Closer, error) {
	timer := t.begin(create, name)
	lock, err := t.fsys.Lock(name, holder)
	return lock, timer.End(err)
}

func (t *tree) Close() error {
	timer := t.begin(closeFile, ".")
	return timer.End(t.fsys.Close())
}
