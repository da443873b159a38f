package backup

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// pointReader makes a backup file of a point while it is read, so that all checks of a backup file apply.
//
// Ownership: one goroutine.
type pointReader struct {
	env    Env
	ctx    context.Context
	stop   context.CancelFunc
	view   *backupstore.View
	topics []string    // selected; empty = all
	small  []pointFile // have their content in a record
	large  []pointFile // have it in data objects
	size   int64       // of large

	store    backupstore.Store
	isNewest bool // the store has no later point

	staged bool // large is in the target directory already, and the backup file has empty entries for the logs

	// set by the first Read
	pipe   *io.PipeReader
	made   chan error
	report Report
}

// pointFile is a file of a point.
type pointFile struct {
	*backupstore.Content
	place backupfile.Place
	local io.ReaderAt // a complete copy; nil = it is read from the store
}

// newPointReader prepares to present a point as a backup file. It separates the files whose content the point already
// holds from those that must be downloaded, and leaves out topics that the point lacks.
func newPointReader(ctx context.Context, env Env, view *backupstore.View, topics []string) (*pointReader, error) {
	a := &pointReader{env: env, view: view, topics: topics}
	for _, f := range view.Files {
		place, err := backupfile.PlaceOf(f.Name)
		switch {
		case err != nil:
			return nil, &Error{Damaged, err}
		case slices.Contains(view.Missing, place.Topic):
		case f.Data != nil:
			a.small = append(a.small, pointFile{Content: f, place: place})
		default:
			a.large = append(a.large, pointFile{Content: f, place: place})
			a.size += f.Size
		}
	}
	slices.SortFunc(a.large, func(f, g pointFile) int { return strings.Compare(f.Name, g.Name) })
	a.ctx, a.stop = context.WithCancel(ctx)
	return a, nil
}

// Read implements io.Reader. The first call starts a goroutine that writes the backup file into a pipe.
func (a *pointReader) Read(p []byte) (int, error) {
	if a.pipe == nil {
		from, to := io.Pipe()
		a.pipe, a.made = from, make(chan error, 1)
		go func() {
			err := a.write(to)
			a.made <- errors.Join(err, to.CloseWithError(err))
		}()
	}
	return a.pipe.Read(p)
}

// close stops the goroutine that writes the backup file, and waits for it. err is the error of the restore that read
// the backup file. If the writing failed too, close returns that failure instead, since it is the cause.
func (a *pointReader) close(err error) error {
	a.stop()
	if a.pipe == nil {
		return err
	}
	err = errors.Join(err, a.pipe.CloseWithError(context.Canceled))
	if cause := <-a.made; err != nil && cause != nil && !errors.Is(cause, context.Canceled) {
		return cause
	}
	return err
}

// write writes the point as a backup file, in the same way as a backup of a data directory. Unless the large files were
// downloaded into the target directory already, it first spools them to a temporary file if that saves many requests.
func (a *pointReader) write(to io.Writer) error {
	if !a.staged {
		remove, err := a.spool()
		if err != nil {
			return err
		}
		defer remove()
	}
	s, err := a.snapshot()
	if err != nil {
		return err
	}
	w := newWriter(to, a.view.Head.Created, concurrent.NewPace(0, a.env.Now), func(int64) {})
	cp := copier{snapshot: s, report: &a.report, w: w, omitFrames: a.staged}
	return errors.Join(cp.copy(a.ctx), s.close())
}

// snapshot presents the point's files as the snapshot of a data directory, which the copier can backup file. Large
// files are read from their local copy if there is one, and otherwise from the store. Topics that are not selected keep
// only their settings, from which a restore learns that they exist.
func (a *pointReader) snapshot() (*snapshot, error) {
	tree, err := newVirtualTree()
	if err != nil {
		return nil, err
	}
	for _, f := range slices.Concat(a.small, a.large) {
		err := tree.add(f.Name, f.Data, func(empty vfs.File) (vfs.File, error) {
			if f.local != nil {
				return storedFile{empty, f.Size, f.local.ReadAt}, nil
			}
			r := f.Reader()
			return storedFile{empty, f.Size, func(p []byte, pos int64) (int, error) { return r.ReadAt(a.ctx, p, pos) }}, nil
		})
		if err != nil {
			return nil, err
		}
	}
	s, err := tree.snapshot(a.ctx, snapshot{now: a.env.Now, exact: true, head: a.view.Head})
	if err != nil {
		return nil, err
	}
	for _, t := range s.topics {
		if !backupfile.Selects(a.topics, t.Name) {
			t.parts = nil
		}
	}
	return s, nil
}

// storedFile is a file of a point. The embedded file is empty.
type storedFile struct {
	vfs.File
	size int64
	read func(p []byte, pos int64) (int, error)
}

// Size implements vfs.File.
func (f storedFile) Size() (int64, error) { return f.size, nil }

// ReadAt implements vfs.File.
func (f storedFile) ReadAt(p []byte, pos int64) (int, error) { return f.read(p, pos) }
