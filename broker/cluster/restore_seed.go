package cluster

import (
	"errors"
	"io/fs"
	"path"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	topicdir "github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// seedDir returns the directory in which a restored topic's files (its seed) wait until the topic's replicas are
// created.
func seedDir(name string, id uint64) string {
	return path.Join(backupfile.SeedRoot, path.Base(topicdir.Dir(name, id)))
}

// moveDurably renames a file or directory, creating the target's parent if needed, and syncs both parents so that the
// move survives a crash.
func moveDurably(disk vfs.FS, from, to string) error {
	if err := vfs.MakeDir(disk, path.Dir(to)); err != nil {
		return err
	}
	if err := disk.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(disk.SyncDir(path.Dir(to)), disk.SyncDir(path.Dir(from)))
}

// adoptSeed moves the restored log of a partition from backupfile.SeedRoot into the partition's directory, before one
// of its first replicas starts. It does nothing for a topic that does not come from a backup, or a replica that exists
// already. If the restored log is missing, the replica is marked as lost, so that it is rebuilt from the others.
func (n *Node) adoptSeed(p topicPartition, self meta.Replica) error {
	if p.placement().Restored == 0 || n.raft.StoredID(p.id()) != 0 {
		return nil
	}
	disk := n.options.Disk
	if _, err := disk.Stat(p.dir()); err == nil { // an earlier attempt moved it
		return disk.SyncDir(path.Dir(p.dir()))
	}
	err := moveDurably(disk, path.Join(seedDir(p.topic.Name, p.topic.ID), path.Base(p.dir())), p.dir())
	if errors.Is(err, fs.ErrNotExist) { // with an empty log it could elect a leader that lacks the messages
		return n.raft.MarkLost(p.id(), self.ID, "its restored log is missing from "+backupfile.SeedRoot+"/")
	}
	return err
}

// sweepSeeds removes the directories that finished or abandoned restores have left in backupfile.SeedRoot, until the
// node is closed. It retries once per election timeout while any is left, and sets no timer otherwise.
func (n *Node) sweepSeeds() {
	for n.life.Err() == nil {
		added := n.seeded.next()
		var retry <-chan time.Time
		entries, err := n.options.Disk.ReadDir(backupfile.SeedRoot)
		if len(entries) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
			retry = time.After(n.options.ElectionTimeout)
		}
		for _, e := range entries {
			if err := n.sweepSeed(e.Name); err != nil {
				n.log.Debug("removing the files of a restore will be retried", "dir", e.Name, "error", err)
			}
		}
		select {
		case <-added:
		case <-retry:
		case <-n.life.Done():
		}
	}
}

// sweepSeed removes one restore's directory, unless the restore still runs or this node has yet to open the topic's
// replicas. If the restore has vanished without an outcome, it is first abandoned in the metadata, so that its topic
// cannot be created after the files are gone.
func (n *Node) sweepSeed(entry string) error {
	_, id, ok := topicdir.Split(entry)
	if !ok {
		return nil
	}
	abandoned := false
	n.read(func(s *meta.State) { _, abandoned = s.Deleted(id) })
	switch {
	case abandoned, n.HasTopic(id):
		n.backups.end(id) // the node that ran the restore may have died
	case slices.Contains(n.backups.ids(), id):
		return nil
	default: // the command that creates the topic may still be on its way
		if err := n.Propose(n.life, meta.Command{AbandonRestore: id}); err != nil {
			return err
		}
	}
	n.applier.mu.Lock()
	_, unopened := n.applier.changed[id]
	n.applier.mu.Unlock()
	if unopened {
		return nil
	}
	return n.options.Disk.RemoveAll(path.Join(backupfile.SeedRoot, entry))
}
