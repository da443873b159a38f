package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"

	topicdir "github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A recovery changes the directory in three steps:
//
//  1. The partitions of other survivors are copied to stagingDir. The directory is still the old cluster's.
//  2. CLUSTER is replaced by the new bootstrap state, marked as unfinished. From here on the node refuses to start.
//  3. finishRecovery, which can be repeated, moves directories, prepares the logs, and removes the mark.

const (
	stagingDir = "recovery-staging" // holds the copied partitions until they are moved into place
	raftDir    = "raft"             // holds the state of package replica
)

// unfinished is the part of a bootstrapState that tells finishRecovery what to do.
type unfinished struct {
	Imports []string `json:"imports,omitempty"` // directories of the partitions in stagingDir
}

var errUnfinished = errors.New("a recovery of this directory was interrupted; finish it with: millrace cluster recover --accept-loss")

// keptDir returns the directory to which the last recovery moved the files that it replaced, so that an operator can
// still inspect them.
func (f *bootstrapState) keptDir() string { return fmt.Sprintf("before-recovery-%016x", f.peerID()) }

// carryOut takes the three steps of a recovery that are listed at the top of this file. Before the second, it saves the
// old CLUSTER file, and marks the other survivors' directories so that they cannot start as the old cluster.
func (p *recoveryPlan) carryOut(ctx context.Context, now func() int64) error {
	self := p.survivors[0]
	disk := self.Disk
	if err := self.bootstrap.raise(disk); err != nil {
		return err
	}
	if err := disk.RemoveAll(stagingDir); err != nil {
		return err
	}
	// Copy what the other survivors have into the staging directory.
	p.next.Unfinished = &unfinished{Imports: slices.Sorted(maps.Keys(p.imports))}
	for _, dir := range p.next.Unfinished.Imports {
		if err := copyTree(ctx, p.imports[dir].view, dir, disk, path.Join(stagingDir, dir)); err != nil {
			return errors.Join(fmt.Errorf("copy %s: %w", path.Join(p.imports[dir].Name, dir), err), disk.RemoveAll(stagingDir))
		}
	}
	for _, k := range p.kept {
		if err := p.gatherArchives(ctx, k.partition, k.copy); err != nil {
			return errors.Join(fmt.Errorf("copy the archive of %s: %w", k.partition, err), disk.RemoveAll(stagingDir))
		}
	}
	// Save the old CLUSTER file, and keep the other survivors from starting as the old cluster.
	if err := vfs.MakeDir(disk, p.next.keptDir()); err != nil {
		return err
	}
	if err := writeBootstrapState(vfs.Folder(disk, p.next.keptDir()), self.bootstrap); err != nil {
		return err
	}
	for _, other := range p.survivors[1:] {
		if err := markSuperseded(other.Disk, supersededBy(self.node)); err != nil {
			return fmt.Errorf("data directory %s: %w", other.Name, err)
		}
	}
	// Switch to the new cluster.
	err := writeBootstrapState(disk, p.next)
	if err == nil {
		err = finishRecovery(disk, p.next, now)
	}
	if err != nil {
		return fmt.Errorf("the recovery is incomplete; remove the cause and repeat the command: %w", err)
	}
	return nil
}

// copyTree copies a directory durably.
func copyTree(ctx context.Context, from vfs.FS, dir string, to vfs.FS, target string) error {
	entries, err := from.ReadDir(dir)
	if err != nil {
		return err
	}
	if err := vfs.MakeDir(to, target); err != nil {
		return err
	}
	for _, e := range entries {
		name, copied := path.Join(dir, e.Name), path.Join(target, e.Name)
		if e.Dir {
			err = copyTree(ctx, from, name, to, copied)
		} else {
			err = copyFile(from, name, to, copied)
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
	}
	return to.SyncDir(target)
}

// copyFile copies a file to another disk and flushes its content. The caller must sync the target's directory to make
// the new name durable.
func copyFile(from vfs.FS, name string, to vfs.FS, target string) error {
	f, err := from.Open(name)
	if err != nil {
		return err
	}
	size, err := f.Size()
	if err == nil {
		err = vfs.CopyRange(to, f, 0, size, target)
	}
	return errors.Join(err, f.Close())
}

// lockedFS is a directory whose lock the caller holds already.
type lockedFS struct{ vfs.FS }

// Lock implements vfs.FS. It does nothing, so that a store can be opened on a directory that the recovery has locked
// already.
func (lockedFS) Lock(string, string) (io.Closer, error) { return nopCloser{}, nil }

type nopCloser struct{}

// Close implements io.Closer.
func (nopCloser) Close() error { return nil }

// finishRecovery is the last step of a recovery, and can be repeated after a crash. It sets the old cluster's state
// aside, moves the copied partitions into place, and prepares each log for its new Raft group. It then clears the
// Unfinished mark, which lets the node start. The caller holds the directory's lock.
func finishRecovery(disk vfs.FS, f *bootstrapState, now func() int64) error {
	if err := f.raise(disk); err != nil { // an older release may have begun the recovery
		return err
	}
	store, err := storage.OpenStore(lockedFS{disk}, storage.StoreOptions{Now: now, JournalBytes: -1})
	if err != nil {
		return err
	}
	err = replaceDirectories(store, f)
	if err == nil {
		err = continueLogs(store, f.Genesis.Topics)
	}
	if err = errors.Join(err, store.Close()); err != nil {
		return err
	}
	if err := disk.RemoveAll(stagingDir); err != nil {
		return err
	}
	f.Unfinished = nil
	return enroll(disk, f)
}

// replaceDirectories gives a recovered directory its new content. It moves the old metadata log, the Raft state and the
// directories of deleted topics to keptDir. It then replaces each partition that was copied from another survivor. A
// copy that is no longer in stagingDir was moved by an earlier, interrupted attempt.
func replaceDirectories(store *storage.Store, f *bootstrapState) error {
	disk := store.FS()
	setAside := func(dir string) error {
		if err := moveDir(disk, dir, path.Join(f.keptDir(), dir)); err != nil {
			return err
		}
		return store.RemoveReplica(dir) // forgets how far the log was durable
	}
	for _, dir := range []string{metaDir, raftDir} {
		if err := setAside(dir); err != nil {
			return err
		}
	}
	known := map[string]bool{}
	for _, t := range f.Genesis.Topics {
		known[topicdir.Dir(t.Name, t.ID)] = true
	}
	entries, err := disk.ReadDir(topicdir.Root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		// The new metadata lacks this topic, so it was deleted and its directory not yet removed.
		if dir := path.Join(topicdir.Root, e.Name); !known[dir] {
			if err := setAside(dir); err != nil {
				return err
			}
		}
	}
	for _, dir := range f.Unfinished.Imports {
		staged := path.Join(stagingDir, dir)
		_, err := disk.Stat(staged)
		if err == nil {
			err = setAside(dir)
		} else if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		if err == nil {
			err = moveDir(disk, staged, dir)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// moveDir renames a directory durably. If it is gone already, moveDir makes an earlier rename durable.
func moveDir(disk vfs.FS, from, to string) error {
	_, err := disk.Stat(from)
	if err == nil {
		if err = vfs.MakeDir(disk, path.Dir(to)); err == nil {
			err = disk.Rename(from, to)
		}
	} else if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	for _, dir := range []string{path.Dir(to), path.Dir(from)} {
		if err != nil {
			break
		}
		if err = disk.SyncDir(dir); errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
	}
	return err
}

// continueLogs raises every log to the term in which its new Raft group starts. It leaves a damaged log alone, and the
// node reports that one after its start.
func continueLogs(store *storage.Store, topics []*meta.Topic) error {
	for _, t := range topics { // first, because the workers would race to create them
		if err := vfs.MakeDir(store.FS(), topicdir.Dir(t.Name, t.ID)); err != nil {
			return err
		}
	}
	parts := partitionsOf(topics...)
	failures := make(chan error, 1)
	concurrent.Each(parts, diskWorkers, func(p topicPartition) {
		if err := continueLog(store, p); err != nil {
			select {
			case failures <- fmt.Errorf("%s: %w", p, err):
			default:
			}
		}
	})
	close(failures)
	return <-failures
}

// continueLog prepares one partition's log to continue as the only replica, in the first term of its new Raft group. A
// damaged log is left as it is, so that it does not stop the recovery of the others; the node reports it after its
// start.
func continueLog(store *storage.Store, p topicPartition) error {
	options, err := clusterapi.LogOptions(p.topic)
	if err != nil {
		return err
	}
	r, report, err := store.OpenReplica(p.dir(), options, func() {})
	if _, corrupt := errors.AsType[*storage.CorruptError](err); corrupt {
		return nil
	} else if err != nil {
		return err
	}
	if !report.ReadOnly {
		err = r.ContinueAlone(meta.FirstTerm(p.placement().Replicas[0].ID))
	}
	return errors.Join(err, r.Log().Close())
}

// supersededFile marks the directory of a member that a recovery has locked out. It holds the reason as text.
const supersededFile = "SUPERSEDED"

// supersededBy returns the error for a node that was left out of a recovery, of which survivor has informed it.
func supersededBy(survivor meta.NodeID) error {
	return fmt.Errorf("the cluster was recovered without this node, as node %s reports; erase this node's data directory and join again", survivor)
}

// markSuperseded durably marks the directory of a member that a recovery has left out, so that it cannot start as the
// old cluster. An existing mark is kept.
func markSuperseded(disk vfs.FS, why error) error {
	if err := sealed.WriteFile(disk, supersededFile, []byte(why.Error()+"\n")); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return disk.SyncDir(".")
}

// refuseSuperseded returns an error for a directory that markSuperseded has marked, because its cluster was recovered
// without it.
func refuseSuperseded(disk vfs.FS) error {
	if _, err := disk.Stat(supersededFile); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return fmt.Errorf("the cluster was recovered without this node, as its file %s records; erase its data directory and join again", supersededFile)
}

// lockOut stops this node permanently, because another node has proved that the cluster was recovered without it.
// Otherwise the former members could form a majority and serve a second cluster.
func (n *Node) lockOut(survivor meta.NodeID) {
	n.lockedOut.Do(func() {
		err := supersededBy(survivor)
		err = errors.Join(err, markSuperseded(n.options.Disk, err))
		n.log.Error("this node is no longer a member", "error", err)
		n.options.Removed(false)
	})
}

// peerID returns the cluster ID that members present to each other when they connect. Each recovery chooses a new one,
// which locks the former members out. The ID that clients see stays f.Cluster.
func (f *bootstrapState) peerID() uint64 {
	if n := len(f.Genesis.Recoveries); n > 0 {
		return f.Genesis.Recoveries[n-1]
	}
	return f.Cluster
}

// superseded returns the cluster IDs that members used before each recovery: every value of peerID but the current one.
// A node that presents one of them was left out of a recovery.
func (f *bootstrapState) superseded() []uint64 {
	return append([]uint64{f.Cluster}, f.Genesis.Recoveries...)[:len(f.Genesis.Recoveries)]
}
