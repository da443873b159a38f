package broker

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// rosterFile is the clusterapi.RosterStore of a standalone broker. The file is written whole, so the changes that arrive
// during one write share the next.
type rosterFile struct {
	disk    vfs.FS
	writing chan struct{}                    // capacity 1: full during a write
	current atomic.Pointer[meta.RosterTable] // immutable

	mu      sync.Mutex
	waiting []*rosterChange
}

// rosterChange is a call of SetRoster.
type rosterChange struct {
	*meta.SetRoster
	done chan error // capacity 1
}

// OpenRosters reads the rosters of a standalone broker. Only one result may be in use.
func (b *Broker) OpenRosters() clusterapi.RosterStore { return openRosters(b.store.FS(), b.log) }

// openRosters reads the file of rosters. A roster lists the members of a Kafka group that assigns its own partitions,
// so that they survive a restart. The file holds no offsets or messages, so if it is damaged the broker starts without
// it.
func openRosters(disk vfs.FS, log *slog.Logger) *rosterFile {
	f := &rosterFile{disk: disk, writing: make(chan struct{}, 1)}
	var rosters meta.Rosters
	body, _, err := sealed.ReadEither(f.disk, meta.RostersFile, meta.RostersKind, meta.RostersVersion)
	if err == nil {
		err = json.Unmarshal(body, &rosters)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("the members of groups with a custom assignor are not restored, and will join as new ones", "error", err)
		rosters = nil
	}
	f.current.Store(new(meta.NewRosterTable(rosters)))
	return f
}

// Roster implements clusterapi.RosterStore.
func (f *rosterFile) Roster(group string) meta.Roster { return f.current.Load().All()[group] }

// RosterGroups implements clusterapi.RosterStore.
func (f *rosterFile) RosterGroups() []string {
	return slices.Collect(maps.Keys(f.current.Load().All()))
}

// SetRoster implements clusterapi.RosterStore. The caller that finds no write in progress writes all waiting changes,
// and the others wait for its result.
func (f *rosterFile) SetRoster(ctx context.Context, c *meta.SetRoster) error {
	change := &rosterChange{c, make(chan error, 1)}
	f.mu.Lock()
	f.waiting = append(f.waiting, change)
	f.mu.Unlock()
	select {
	case f.writing <- struct{}{}:
		f.writeWaiting()
		<-f.writing
		return <-change.done
	case err := <-change.done:
		return err
	case <-ctx.Done():
		f.mu.Lock()
		defer f.mu.Unlock()
		f.waiting = slices.DeleteFunc(f.waiting, func(other *rosterChange) bool { return other == change })
		return ctx.Err()
	}
}

// writeWaiting applies all waiting changes to a copy of the rosters, stores that with one write, and answers each
// change. A change that the table refuses gets its own error, and does not affect the others. The caller holds the
// semaphore f.writing.
func (f *rosterFile) writeWaiting() {
	f.mu.Lock()
	changes := f.waiting
	f.waiting = nil
	f.mu.Unlock()
	if len(changes) == 0 {
		return
	}
	next := f.current.Load().Clone()
	var accepted []*rosterChange
	for _, change := range changes {
		if err := next.Check(change.SetRoster); err != nil {
			change.done <- err
			continue
		}
		next.Set(change.SetRoster)
		accepted = append(accepted, change)
	}
	if len(accepted) == 0 {
		return
	}
	err := f.store(&next)
	for _, change := range accepted {
		change.done <- err
	}
}

// store writes the table durably, and then publishes it.
func (f *rosterFile) store(table *meta.RosterTable) error {
	body, err := json.Marshal(table.All())
	if err != nil {
		return err
	}
	if err := sealed.Write(f.disk, meta.RostersFile, meta.RostersKind, meta.RostersVersion, body); err != nil {
		return err
	}
	f.current.Store(table)
	return nil
}
