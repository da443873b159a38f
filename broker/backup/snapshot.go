package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// snapshot holds the files of a data directory open, so that a running broker cannot remove them while they are copied.
// The cut is the moment as of which the backup is made: frames (batches of records) with a later time are left out.
//
// Ownership: one goroutine. Bounds: a descriptor for each segment and each file of the checkpoints of each partition,
// until it is copied.
type snapshot struct {
	// immutable
	tree vfs.FS
	only []string // topics; empty = all
	now  func() time.Time

	exact  bool       // the files end at the cut already
	resume resumeFunc // nil = nothing is known of the segments

	topics map[string]*topic // by directory
	cut    uint64            // ns since 1970: frames up to this time are copied
	clock  uint64            // what the clock showed at the cut; less than cut if it was set back

	journalDamage []Damage
	access        []byte // the ACCESS file; nil = it is not copied

	// set by the source
	head         backupfile.Head
	levelAssumed bool              // the cluster did not tell its level
	nodes        map[string]uint64 // of a cluster: the node that has each partition's directory
	missing      []string          // topics that have no part in the cut
	holders      []func() error    // release what holds the files, in this order

	steady time.Time // of a continuous backup: the time of the cut by its steadyClock
}

// setLevel records in the backup's head the upgrade level of the data, which tells the oldest release that can read it.
// assumed means that the cluster did not say, which the operator is later warned about.
func (s *snapshot) setLevel(level meta.Level, assumed bool) {
	s.head.SetLevel(level)
	s.levelAssumed = assumed
}

// topic is a topic of the snapshot.
type topic struct {
	catalog.Topic
	dir   string // below the data directory
	file  []byte // TOPIC
	parts []*partition
	err   error // why its settings cannot be read
}

// maxSweeps limits the sweeps over a data directory whose logs keep rolling. Each sweep is short, because it opens only
// new files.
const maxSweeps = 100

// take opens all files and determines the cut. The broker may create files meanwhile, so take sweeps over the directory
// until a sweep finds nothing new; the cut is the time at which that sweep began. If the clock was set back, the cut
// moves forward to the newest frame that was seen.
//
// Errors: NotFound if the data directory or a selected topic does not exist; those of the disk.
func (s *snapshot) take(ctx context.Context) error {
	s.topics = map[string]*topic{}
	journaled, err := newestInJournal(s.tree)
	if err != nil {
		return err
	}
	for n := range maxSweeps {
		began := uint64(max(0, s.now().UnixNano()))
		if n > 0 && !s.exact { // frames that are appended from now on must get a later time than the cut
			if err := s.awaitTick(ctx, began); err != nil {
				return err
			}
		}
		changed, err := s.sweep(ctx)
		if err != nil {
			return err
		}
		if n > 0 && !changed { // the first sweep only opens the files
			s.clock, s.cut = began, max(began, s.newest(), journaled)
			if err := s.found(); err != nil {
				return err
			}
			return s.addJournal()
		}
	}
	return fmt.Errorf("the data directory changed during each of %d passes: a topic, partition or segment was created", maxSweeps)
}

// coarsestTick covers the resolution of any system's clock.
const coarsestTick = 20 * time.Millisecond

// awaitTick waits until the clock has moved past cut, for at most coarsestTick. With a coarse clock, a frame that is
// appended later could still get the time of the cut. The backup might then miss that frame, in a new segment or a log
// that is already copied, yet include its effect in another log.
func (s *snapshot) awaitTick(ctx context.Context, cut uint64) error {
	for waited := time.Duration(0); waited < coarsestTick && uint64(s.now().UnixNano()) == cut; waited += time.Millisecond {
		if err := concurrent.Sleep(ctx, time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// newest returns the latest frame timestamp seen when the files were opened. It is after the cut only if the clock was
// set back, because a log's timestamps never decrease.
func (s *snapshot) newest() (ts uint64) {
	for _, t := range s.topics {
		for _, p := range t.parts {
			ts = max(ts, p.newest)
		}
	}
	return ts
}

// found returns an error if a topic that was selected with --topic does not exist.
func (s *snapshot) found() error {
	for _, name := range s.only {
		if !slices.ContainsFunc(s.sorted(), func(t *topic) bool { return t.Name == name }) {
			return &Error{NotFound, fmt.Errorf("there is no topic %q", name)}
		}
	}
	return nil
}

// sorted lists the topics by their directories.
func (s *snapshot) sorted() []*topic {
	list := make([]*topic, 0, len(s.topics))
	for _, dir := range slices.Sorted(maps.Keys(s.topics)) {
		list = append(list, s.topics[dir])
	}
	return list
}

// close closes the remaining files, and releases what holds them.
func (s *snapshot) close() error {
	var err error
	for _, t := range s.topics {
		err = errors.Join(err, t.release())
	}
	for _, release := range s.holders {
		err = errors.Join(err, release())
	}
	return err
}

func (t *topic) release() error {
	var err error
	for _, p := range t.parts {
		err = errors.Join(err, p.release())
	}
	return err
}

// sweep goes once over the data directory. It opens the files of new topics, partitions and segments, closes those of
// deleted topics, and reports whether it found any such change.
func (s *snapshot) sweep(ctx context.Context) (changed bool, err error) {
	entries, err := s.tree.ReadDir(catalog.Root)
	if errors.Is(err, fs.ErrNotExist) {
		return false, &Error{NotFound, fmt.Errorf("not a data directory: it has no %s", catalog.Root)}
	}
	if err != nil {
		return false, err
	}
	present := map[string]bool{}
	for _, e := range entries {
		name, id, ok := catalog.Split(e.Name)
		if !ok || catalog.Interrupted(e.Name) || !backupfile.Selects(s.only, name) {
			continue
		}
		if !e.Dir {
			return false, fmt.Errorf("%s is a symbolic link or a file, so topic %s cannot be copied; put the topic's directory there, or name the other topics with --topic", path.Join(catalog.Root, e.Name), name)
		}
		if err := ctx.Err(); err != nil {
			return false, err
		}
		dir := path.Join(catalog.Root, e.Name)
		t := s.topics[dir]
		if t == nil {
			t = &topic{Topic: catalog.Topic{Name: name, ID: id}, dir: dir}
			s.topics[dir] = t
			changed = true
		}
		topicChanged, err := t.openPartitions(s.tree)
		if errors.Is(err, fs.ErrNotExist) && !backupfile.Exists(s.tree, dir) { // it was deleted meanwhile
			continue
		}
		if err != nil {
			return false, fmt.Errorf("%s: %w", dir, err)
		}
		if err := s.scan(t); err != nil {
			return false, fmt.Errorf("%s: %w", dir, err)
		}
		present[dir] = true
		changed = changed || topicChanged
	}
	// Close the topics that no longer exist.
	for dir, t := range s.topics {
		if !present[dir] {
			changed = true
			delete(s.topics, dir)
			if err := t.release(); err != nil {
				return false, err
			}
		}
	}
	return changed, nil
}

// scan finds how far the active segment of each of t's partitions reaches, and the time of its last frame. If the
// snapshot is exact, the files end at the cut already, so their size is enough.
func (s *snapshot) scan(t *topic) error {
	for _, p := range t.parts {
		if n := len(p.logs); s.exact && n > 0 {
			p.reach = p.logs[n-1].size
		} else if err := p.scan(s.resume); err != nil {
			return err
		}
	}
	return nil
}

// openPartitions reads a topic's settings, opens its new or changed partitions, and reports whether anything has
// changed since the last sweep. Damaged settings are kept in t.err instead of being returned, so that the copy can
// apply --allow-damage.
//
// Errors: fs.ErrNotExist when it is gone; sealed.ErrNewer; those of the disk.
func (t *topic) openPartitions(tree vfs.FS) (changed bool, err error) {
	file, err := t.settings(tree)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, sealed.ErrNewer) {
		return false, err
	}
	t.err = err
	if err != nil {
		return false, nil
	}
	changed = !bytes.Equal(file, t.file)
	t.file = file
	for n := range t.Settings.Partitions {
		dir := path.Join(t.dir, strconv.Itoa(n))
		if n == len(t.parts) {
			t.parts = append(t.parts, &partition{number: n, dir: dir, gone: &Damage{File: dir, Why: "the directory is missing"}})
		}
		more, err := t.refreshPartition(tree, n, dir)
		if err != nil {
			return false, err
		}
		changed = changed || more
	}
	return changed, nil
}

// settings decodes the topic's TOPIC file into t, and returns the file's bytes for the backup. A broker that is
// replacing the file renames it to TOPIC.prev for a moment, so both names are tried.
func (t *topic) settings(tree vfs.FS) ([]byte, error) {
	if _, _, err := backupfile.ReadReplaced(tree, path.Join(t.dir, catalog.File), catalog.Kind, catalog.NewestVersion); err != nil {
		return nil, err
	}
	saved, err := catalog.Read(tree, t.dir, t.Name, t.ID)
	if err != nil {
		return nil, err
	}
	t.Topic = saved
	for _, name := range []string{catalog.File, catalog.File + ".prev", catalog.File} { // it may be renamed between attempts
		if file, err := sealed.ReadFile(tree, path.Join(t.dir, name)); !errors.Is(err, fs.ErrNotExist) {
			return file, err
		}
	}
	return nil, fmt.Errorf("%s: %w", path.Join(t.dir, catalog.File), fs.ErrNotExist)
}

// refreshPartition opens the files of partition n if it is new or its log has begun another segment, and reports
// whether anything changed. A missing directory or a damaged manifest is recorded in the partition, and is no error
// here.
func (t *topic) refreshPartition(tree vfs.FS, n int, dir string) (changed bool, err error) {
	old := t.parts[n]
	if old.gone == nil {
		moved, err := old.rolled(tree)
		if err == nil && !moved {
			return false, nil
		}
	}
	p, err := openPartition(tree, dir, n, old)
	var damaged *sealed.Error
	switch {
	case errors.Is(err, fs.ErrNotExist) && backupfile.Exists(tree, t.dir), errors.As(err, &damaged) && !errors.Is(err, sealed.ErrNewer):
		// Either the partition's directory is missing although the topic exists, or its manifest is damaged.
		why := &Damage{File: dir, Why: "the directory is missing"}
		if damaged != nil {
			why = &Damage{File: damaged.Path, Why: damaged.Err.Error()}
		}
		p = &partition{number: n, dir: dir, gone: why}
		changed = old.gone == nil
	case err != nil:
		return false, err
	default:
		changed = true
	}
	t.parts[n] = p
	return changed, nil
}
