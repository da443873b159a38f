package broker

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// rosterFile is the seam.RosterStore of a standalone broker.
type rosterFile struct {
	disk    vfs.FS
	writing chan struct{} // capacity 1: full during a change
	current atomic.Pointer[meta.Rosters]
}

// OpenRosters implements seam.Internals.
func (b internals) OpenRosters() seam.RosterStore { return openRosters(b.store.FS(), b.log) }

// FenceByRosters implements seam.Internals.
func (b internals) FenceByRosters(store seam.RosterStore) { partition.FenceByRosters(b.rt, store) }

// openRosters reads the file. That holds no offsets or messages, so damage does not stop the broker.
func openRosters(disk vfs.FS, log *slog.Logger) *rosterFile {
	f := &rosterFile{disk: disk, writing: make(chan struct{}, 1)}
	var rosters meta.Rosters
	body, _, err := storage.ReadSealed(f.disk, meta.RostersFile, meta.RostersKind, meta.RostersVersion)
	if err == nil {
		err = json.Unmarshal(body, &rosters)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("the members of groups with a custom assignor are not restored, and will join as new ones", "error", err)
		rosters = nil
	}
	f.current.Store(&rosters)
	return f
}

// Rosters implements seam.RosterStore.
func (f *rosterFile) Rosters() meta.Rosters { return *f.current.Load() }

// SetRoster implements seam.RosterStore.
func (f *rosterFile) SetRoster(ctx context.Context, c *meta.SetRoster) error {
	select {
	case f.writing <- struct{}{}:
		defer func() { <-f.writing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	next, err := f.Rosters().With(c)
	if err != nil {
		return err
	}
	body, err := json.Marshal(next)
	if err != nil {
		return err
	}
	if err := storage.WriteSealed(f.disk, meta.RostersFile, meta.RostersKind, meta.RostersVersion, body); err != nil {
		return err
	}
	f.current.Store(&next)
	return nil
}
