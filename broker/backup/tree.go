package backup

import (
	"context"
	"errors"
	"path"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// virtualTree shows files from elsewhere as one standalone data directory. Names and small files are in memory.
type virtualTree struct {
	vfs.FS
	openers map[string]opener
}

// opener opens a file of a virtualTree. It takes ownership of the empty file of that name.
type opener func(empty vfs.File) (vfs.File, error)

func newVirtualTree() (*virtualTree, error) {
	t := &virtualTree{vfs.NewMem(), map[string]opener{}}
	return t, t.MkdirAll(catalog.Root)
}

// add adds a file whose content is data. If data is nil, an empty placeholder makes the name appear in listings, and
// open supplies the real file whenever it is opened.
func (t *virtualTree) add(name string, data []byte, open opener) error {
	if data == nil {
		t.openers[name] = open
	}
	return errors.Join(t.MkdirAll(path.Dir(name)), sealed.WriteFile(t.FS, name, data))
}

// Open implements vfs.FS.
func (t *virtualTree) Open(name string) (vfs.File, error) {
	f, err := t.FS.Open(name)
	if open := t.openers[name]; err == nil && open != nil {
		return open(f)
	}
	return f, err
}

// snapshot takes a snapshot of the tree, with the options that are set in s. It includes the users'
// file ACCESS, if the tree has one. The caller closes the result. After an error, s is closed.
func (t *virtualTree) snapshot(ctx context.Context, s snapshot) (*snapshot, error) {
	s.tree = t
	err := s.take(ctx)
	if err == nil && backupfile.Exists(t, guard.File) {
		s.access, err = sealed.ReadFile(t, guard.File)
	}
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	return &s, nil
}
