package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// asideRoot holds the directories of replicas that were replaced on this node, until their successors have caught up.
const asideRoot = "damaged"

// A replica is rebuilt at most MaxRebuilds times in RebuildWindow, so that a bad disk does not cause endless copying.
const (
	MaxRebuilds   = 5
	RebuildWindow = 24 * time.Hour
)

// ErrVotesLost marks the Status.Err of a replica that has frames but no Raft state. It comes with ErrDamaged.
var ErrVotesLost = errors.New("its term and vote are missing from " + stateDir + "/")

// ErrOutdated is the Status.Err of a replica that is rebuilt without keeping its copy. Nothing is lost with that,
// because the rebuild waits until a majority without the replica is in sync.
var ErrOutdated = fmt.Errorf("%w: its files are outdated, and its disk has room for the leader's segments only in place of its own", ErrDamaged)

// lostError returns the ErrDamaged of a replica that was taken out of its group for the reason why. Only the reason's
// text is saved, so the text of ErrVotesLost is turned back into that error for errors.Is.
func lostError(why string) error {
	if why == ErrVotesLost.Error() {
		return fmt.Errorf("%w: %w", ErrDamaged, ErrVotesLost)
	}
	return fmt.Errorf("%w: %s", ErrDamaged, why)
}

// AsideDir returns the directory that holds the replaced copies of a group, one for each replica id.
func AsideDir(id meta.PartitionID) string {
	if id == meta.Group {
		return path.Join(asideRoot, "meta")
	}
	return path.Join(asideRoot, fmt.Sprintf("%016x-%d", id.Topic, id.Partition))
}

// setAside moves a log that is not open to the first free name of to, to.1, to.2 and so on. An empty log can then take
// its place. It can be repeated after a crash.
func setAside(store *storage.Store, dir, to string) error {
	disk := store.FS()
	entries, err := disk.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(entries) > 0 {
		if err := vfs.MakeDir(disk, path.Dir(to)); err != nil {
			return err
		}
		err := disk.Rename(dir, to)
		for n := 1; errors.Is(err, fs.ErrExist); n++ {
			err = disk.Rename(dir, to+"."+strconv.Itoa(n))
		}
		if err != nil {
			return err
		}
	}
	// An earlier attempt may have moved the log, and failed here.
	if err := disk.SyncDir(path.Dir(to)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return store.RemoveReplica(dir)
}

// replaceStored begins a rebuild: it moves this node's old copy of the log to AsideDir, and returns the first state of
// the empty replica that replaces it. The state keeps the times of recent rebuilds, for MaxRebuilds. An outdated copy
// is deleted at once, because its space is needed.
func (g *Group) replaceStored(old savedState) (savedState, error) {
	cfg := &g.cfg
	now := time.Now()
	recent := slices.DeleteFunc(slices.Clone(old.Rebuilds), func(at int64) bool { return now.Sub(time.Unix(at, 0)) >= RebuildWindow })
	recent = append(recent[max(0, len(recent)-MaxRebuilds+1):], now.Unix())
	state := savedState{Topic: cfg.ID.Topic, Partition: cfg.ID.Partition, Self: cfg.Self, Term: meta.FirstTerm(cfg.Self), Rebuilding: true, Rebuilds: recent}
	err := setAside(g.n.cfg.Store, cfg.Dir, path.Join(AsideDir(cfg.ID), strconv.FormatUint(old.Self, 10)))
	if err == nil && old.Outdated {
		err = removeAside(g.n.cfg.Store.FS(), cfg.ID)
	}
	return state, err
}

// setOutdated saves whether the replica is outdated: it needs the leader's files, and the disk has no room for them
// beside its own. An outdated replica reports ErrOutdated and is rebuilt, but keeps taking part until its group can
// spare it.
func (g *Group) setOutdated(outdated bool) {
	if g.state.Outdated == outdated || g.failure != nil {
		return
	}
	state := g.state
	state.Outdated = outdated
	if err := g.save(state); err != nil {
		g.reportOnce(err)
	}
}

// outdatedError returns ErrOutdated if it applies.
func (g *Group) outdatedError() error {
	if g.state.Outdated {
		return ErrOutdated
	}
	return nil
}

// nextRebuild returns the time before which the replica should not be rebuilt again, because it has had MaxRebuilds
// within RebuildWindow. It returns the zero time if it has had fewer.
func (s *savedState) nextRebuild() time.Time {
	if len(s.Rebuilds) < MaxRebuilds {
		return time.Time{}
	}
	return time.Unix(s.Rebuilds[0], 0).Add(RebuildWindow)
}

// advanceRebuild ends a rebuild by removing the old copies that were set aside. They are kept until this replica is a
// full member and durably holds every frame up to the membership change that admitted it. That change is later than
// anything in the old copies.
func (g *Group) advanceRebuild() {
	if !g.state.Rebuilding || !g.active() || g.job != nil || g.damage != nil || g.n.now.Load() < g.timing.cleanUpAt {
		return
	}
	members, self := g.state.Members, meta.Replica{ID: g.self, Node: g.n.cfg.Self}
	// In the metadata group, which alone has OnCommit, a learner counts as admitted too, because it may stay a learner.
	admitted := slices.Contains(members.Voters, self) || g.cfg.OnCommit != nil && members.has(self)
	if !admitted || min(g.applied, g.log.Durable().Index) < members.Index {
		return
	}
	g.startJob(func(context.Context) error { return removeAside(g.n.cfg.Store.FS(), g.cfg.ID) }, func(err error) {
		if err == nil {
			state := g.state
			state.Rebuilding = false
			err = g.save(state)
		}
		if err != nil {
			g.timing.cleanUpAt = g.n.now.Load() + quietTicks
			g.reportOnce(fmt.Errorf("remove the copy in %s: %w", AsideDir(g.cfg.ID), err))
		} else if g.n.cfg.OnRebuilt != nil {
			g.n.cfg.OnRebuilt(g.cfg.ID)
		}
	})
}

// removeAside deletes a group's old copies in AsideDir, but keeps their archived segments. The new replica may lack
// those, so AdoptArchives takes them over and deletes the rest.
func removeAside(disk vfs.FS, id meta.PartitionID) error {
	root := AsideDir(id)
	copies, err := disk.ReadDir(root)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	var remove []string
	kept := false
	for _, c := range copies {
		dir := path.Join(root, c.Name)
		entries, err := disk.ReadDir(dir)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(entries, func(e vfs.Entry) bool { return e.Name == "archive" }) {
			remove = append(remove, dir)
			continue
		}
		kept = true
		for _, e := range entries {
			if e.Name != "archive" && e.Name != manifest.ArchiveName {
				remove = append(remove, path.Join(dir, e.Name))
			}
		}
	}
	if !kept {
		remove = []string{root}
	}
	for _, name := range remove {
		if err := disk.RemoveAll(name); err != nil {
			return err
		}
	}
	return disk.SyncDir(asideRoot)
}

// Suspend stops every replica, and those that start before Resume, from taking any further message. It is used when the
// node's data may have been rolled back, so that no replica can trust its votes. The replicas report ErrDamaged with
// the reason why. Nothing is saved; MarkLost does that.
func (n *Node) Suspend(why string) {
	n.suspended.Store(new(lostError(why)))
	for _, g := range n.Groups() {
		g.poll()
	}
}

// Resume ends Suspend for the replicas that are started from now on.
func (n *Node) Resume() { n.suspended.Store(nil) }

// checkSuspended stops this replica if Node.Suspend has been called. A Trusted replica is exempt, because its ID is new
// and it cannot have forgotten a vote.
func (g *Group) checkSuspended() {
	if err := g.n.suspended.Load(); err != nil && g.failure == nil && !g.cfg.Trusted {
		g.failure = *err
		g.halt()
		g.cancelJob()
	}
}

// Abandon takes a running replica out of its group for good, before it is replaced. It saves the reason, which is the
// replica's damage or else that it was replaced, so that a restart does not bring it back. It returns an error if that
// could not be saved.
func (g *Group) Abandon(ctx context.Context) error {
	return g.call(ctx, func(result chan<- error) {
		why := "it was replaced"
		if g.damage != nil {
			why = strings.TrimPrefix(g.damage.Error(), ErrDamaged.Error()+": ")
		}
		if g.failure == nil {
			g.markLost(why)
		}
		if g.state.Lost == "" {
			result <- fmt.Errorf("cannot save in %s/ that %w", stateDir, g.failure)
		} else {
			result <- nil
		}
	})
}

// MarkLost records that a replica, which must not be running, may lack frames or votes and has to be replaced. It need
// not be stored here. The record is durable after Flush.
func (n *Node) MarkLost(id meta.PartitionID, self uint64, why string) error {
	state, _ := n.state.load(id)
	state.Topic, state.Partition, state.Self, state.Lost = id.Topic, id.Partition, max(state.Self, self), why
	state.Rebuilds = nil // the disk is not the cause
	_, err := n.state.save(state, nil)
	return err
}

// Readmit lets the only replica of a group start again after its Raft state was lost. No other replica
// depends on its votes. It must not be running, and the record is durable after Flush.
func (n *Node) Readmit(id meta.PartitionID, self meta.Replica, dir string) error {
	if _, known := n.state.load(id); known {
		return nil
	}
	if _, err := n.cfg.Store.FS().Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil // Start creates it
	}
	_, err := n.state.save(savedState{Topic: id.Topic, Partition: id.Partition, Self: self.ID, Term: meta.FirstTerm(self.ID), Members: membership{Voters: []meta.Replica{self}}}, nil)
	return err
}

// Flush makes the Raft state of all groups durable.
func (n *Node) Flush() error { return n.state.sync() }

// TakeProgress reports whether a replica has stored a frame, term or vote since the last call.
func (n *Node) TakeProgress() bool { return n.progressed.Swap(false) }

// unhealthy is the groups whose Status has Err or Rebuilding, so that they are found without scanning all groups.
type unhealthy struct {
	mu     sync.Mutex
	groups map[*Group]struct{}
}

func (t *unhealthy) set(g *Group, in bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.groups == nil {
		t.groups = map[*Group]struct{}{}
	}
	if in {
		t.groups[g] = struct{}{}
	} else {
		delete(t.groups, g)
	}
}

// Unhealthy returns the groups whose Status has Err or Rebuilding, in no particular order.
func (n *Node) Unhealthy() []*Group {
	n.unhealthy.mu.Lock()
	defer n.unhealthy.mu.Unlock()
	return slices.Collect(maps.Keys(n.unhealthy.groups))
}
