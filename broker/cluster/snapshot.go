package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"sync"
	"sync/atomic"
	"time"

	topicdir "github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// snapshotBytes is the least that the metadata log grows between two snapshots.
const snapshotBytes = 1 << 20

// snapshotRetry is the pause after a snapshot has failed.
const snapshotRetry = 10 * time.Second

// minChunkBytes bounds the number of files when Options.SnapshotBytes is tiny.
const minChunkBytes = 1 << 10

// snapshots bounds the metadata log. A snapshot is a checkpoint of that log. The leader writes it and trims the log;
// the other nodes copy both steps, as they do for a partition.
type snapshots struct {
	// owned by the applier
	grown int // bytes of frames applied since the last snapshot that this node wrote or read
	size  int // of that snapshot

	retryAt atomic.Pointer[time.Time] // nil unless this node's last snapshot has failed

	mu  sync.Mutex   // held while the log is used
	log *storage.Log // nil unless this node leads the metadata group
}

// setLog gives snapshots the metadata log at Lead, and takes it away with nil at Resign.
func (s *snapshots) setLog(log *storage.Log) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.log = log
}

// trimMetadata keeps the metadata log from growing without bound, by saving a snapshot of the state and removing old
// frames. It does so when the log has grown by the size of the last snapshot, so that snapshots cost no more than the
// log itself. Only the leader does it, and only if every member can read snapshots. A failure is retried after
// snapshotRetry.
func (n *Node) trimMetadata() {
	a := &n.applier
	s := &a.snapshots
	retryAt := s.retryAt.Load()
	retry := retryAt != nil && !time.Now().Before(*retryAt)
	if !retry && s.grown < max(s.size, cmp.Or(n.options.SnapshotBytes, snapshotBytes)) {
		return
	}
	s.retryAt.Store(nil)
	s.mu.Lock()
	defer s.mu.Unlock()
	w := n.catalog.writer.Load()
	if s.log == nil || w == nil {
		n.attempted(health.MetadataSnapshot, nil) // it is not this node's task
		return
	}
	body := n.catalog.state.Snapshot()
	s.grown, s.size = 0, len(body)
	err := n.replaceFrames(s.log, a.index, body)
	n.attempted(health.MetadataSnapshot, err)
	if err != nil {
		n.log.Warn("the metadata log was not trimmed; that will be tried again", "error", err)
		s.retryAt.Store(new(time.Now().Add(snapshotRetry)))
		return
	}
	(*w).FilesChanged()
	n.log.Info("wrote a snapshot of the metadata", "index", a.index, "bytes", len(body))
}

// replaceFrames stores a snapshot and trims the log. It trims only the frames that the previous snapshot covers, so
// that one stays usable if the new one is damaged.
func (n *Node) replaceFrames(log *storage.Log, index uint64, body []byte) error {
	if err := log.Seal(); err != nil {
		return err
	}
	if err := n.saveSnapshot(log, index, body); err != nil {
		return err
	}
	older, err := log.OlderCheckpoint()
	if err == nil {
		_, err = log.Trim(math.MaxUint64, older+1, false)
	}
	return err
}

// saveSnapshot stores a snapshot of the metadata as a checkpoint of its log. It uses the chunked format, which has no
// limit on size.
func (n *Node) saveSnapshot(log *storage.Log, index uint64, body []byte) error {
	chunkBytes := min(max(cmp.Or(n.options.SnapshotBytes, snapshotBytes), minChunkBytes), checkpointfile.ChunkBytes)
	return log.SaveChunkedCheckpoint(index, body, nil, chunkBytes)
}

// readSnapshot returns the newest readable snapshot in a data directory and its index, or nil. That includes a copy
// which waits for the log to reach its index: it is committed, and the frames before it may be gone already.
func readSnapshot(disk vfs.FS) (s *meta.State, index uint64, size int, err error) {
	for range 3 {
		// A file that was listed may have been installed or replaced since.
		if s, index, size, err = tryReadSnapshot(disk); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return s, index, size, err
}

// tryReadSnapshot is one attempt of readSnapshot. It skips a damaged snapshot in favor of an older one, but fails on an
// I/O error and on a snapshot of a newer release.
func tryReadSnapshot(disk vfs.FS) (s *meta.State, index uint64, size int, err error) {
	log := vfs.Folder(disk, metaDir)
	var newest []byte
	// A copied snapshot moves from incoming to the log's directory. Looking in that order cannot miss one that is moving.
	for _, dir := range []string{"incoming", "."} {
		list, err := checkpointfile.List(vfs.Folder(disk, path.Join(metaDir, dir)))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, 0, 0, err
		}
		for _, at := range list {
			if at <= index {
				break
			}
			body, err := checkpointfile.Load(log, metaDir, path.Join(dir, checkpointfile.Name(at)))
			if err == nil {
				newest, index = body, at
			} else if _, damaged := errors.AsType[*sealed.Error](err); !damaged || errors.Is(err, sealed.ErrNewer) {
				return nil, 0, 0, err
			}
		}
	}
	if index == 0 {
		return nil, 0, 0, nil
	}
	s, err = meta.FromSnapshot(newest)
	return s, index, len(newest), err
}

// skipTrimmed continues from a snapshot when the next metadata command has been trimmed from the log. If no snapshot is
// ahead of the applied state, the commands in between are lost here, and it reports the replica as damaged. cause is
// the error from reading the command.
func (n *Node) skipTrimmed(cause error) error {
	before := n.applier.index
	if err := n.restoreSnapshot(); err != nil || n.applier.index > before {
		return err
	}
	return fmt.Errorf("%w: no readable snapshot replaces a removed frame: %w", replica.ErrDamaged, cause)
}

// restoreSnapshot replaces the metadata state with the newest snapshot, unless that is not ahead of it. The commands in
// between are unknown, so it gives the applier everything to do again: all topics, users and nodes count as changed,
// and every topic that the snapshot no longer has counts as deleted.
func (n *Node) restoreSnapshot() error {
	a := &n.applier
	next, index, size, err := readSnapshot(n.options.Disk)
	if err != nil || index <= a.index {
		return err
	}
	// A topic can have been created and deleted between two states that this node starts with, so look at the disk.
	found, err := n.options.Disk.ReadDir(topicdir.Root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	dirs := map[string]bool{}
	for _, f := range found {
		dirs[path.Join(topicdir.Root, f.Name)] = true
	}
	for _, t := range next.Tombstones() {
		if dirs[topicdir.Dir(t.Name, t.ID)] {
			// Its number of partitions is unknown, so every possible one is dropped.
			a.deleted[t.ID] = &meta.Topic{Name: t.Name, ID: t.ID, Partitions: make([]meta.Partition, protocol.MaxPartitions)}
		}
	}
	for _, t := range n.catalog.state.Topics() {
		if next.TopicByID(t.ID) == nil {
			a.deleted[t.ID] = t
		}
	}
	clear(a.changed)
	for _, t := range next.Topics() {
		a.changed[t.ID] = t
	}
	a.index, a.access, a.nodes = index, true, true
	a.snapshots.grown, a.snapshots.size = 0, size
	n.catalog.mu.Lock()
	defer n.catalog.mu.Unlock()
	*n.catalog.state = *next
	return nil
}
