package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// This build uses the features up to meta.BaseLevel without checking that the cluster supports them. So that level is
// recorded in a directory before anything else is written to it. To upgrade a cluster that has not reached the level,
// all nodes must be stopped together.

// ErrOldCluster means that a cluster is below meta.BaseLevel. New returns it for a rolling upgrade of such a cluster,
// and a node gets it when it joins one.
var ErrOldCluster = errors.New("this cluster cannot be upgraded one node at a time")

var errOldMember = errors.New("this member's cluster has not been upgraded yet, and nothing has changed: " +
	"use the release that wrote the directory, or upgrade the cluster first")

// RaiseDirectory is nodefile.Raise for the directory of a member or of a standalone broker. A command that changes the
// directory of a stopped broker calls it first, with the directory locked. It refuses a member below meta.BaseLevel,
// because only a starting node can ask whether the others have stopped.
func RaiseDirectory(disk vfs.FS) error {
	node, err := nodefile.Read(disk)
	switch {
	case errors.Is(err, fs.ErrNotExist): // no broker has used it
		return nil
	case err != nil:
		return err
	case node.Cluster == 0:
		return nodefile.Raise(disk)
	}
	_, f, err := readIdentity(disk)
	if err != nil {
		return err
	}
	if f.Reached < meta.BaseLevel {
		return errOldMember
	}
	return f.raise(disk)
}

// belowBase reports whether CLUSTER, whose content is f, or its previous copy lacks meta.BaseLevel.
func (f *bootstrapState) belowBase(disk vfs.FS) bool {
	return f.Reached < meta.BaseLevel || sealed.EitherIsBelow(disk, clusterFile, clusterFileKind, clusterFileBaseVersion)
}

// raise records meta.BaseLevel in f and in the CLUSTER file, unless the file has that level already. The caller holds
// the directory's lock.
func (f *bootstrapState) raise(disk vfs.FS) error {
	if !f.belowBase(disk) {
		return nil
	}
	f.Level = max(f.Level, meta.BaseLevel)
	f.Reached = max(f.Reached, meta.BaseLevel)
	if err := writeBootstrapState(disk, f); err != nil {
		return nodefile.NotRaised(clusterFile, err)
	}
	return nil
}

// raiseForStart records meta.BaseLevel in the directory of a starting member. It refuses if that would begin a rolling
// upgrade from below that level.
func (o *Options) raiseForStart(self meta.NodeID, f *bootstrapState) (err error) {
	if !f.belowBase(o.Disk) {
		return nil
	}
	lock, err := o.Disk.Lock("LOCK", "a broker that is upgrading the directory")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	// If CLUSTER has the level, only its previous copy lacks it. A rollback is then impossible already.
	if f.Reached < meta.BaseLevel {
		if err := o.refuseOldPeers(self, f); err != nil {
			return err
		}
	}
	return f.raise(o.Disk)
}

// refuseOldPeers returns ErrOldCluster if another member answers with a release up to that of meta.BaseLevel. That
// release counts too, because it stays below its level during a hold or while a member is down. It would then pass this
// node's records on to a member that misreads them.
func (o *Options) refuseOldPeers(self meta.NodeID, f *bootstrapState) error {
	network := o.peer(f.peerID(), self)
	network.MinLevel = nil // the handshake must succeed to tell the release
	addrs := o.storedPeers(self, f)
	old := make(chan string, len(addrs))
	unknown := make(chan error, len(addrs))
	concurrent.Each(addrs, len(addrs), func(addr string) {
		build, err := peer.BuildAt(context.Background(), network, addr)
		switch {
		case errors.Is(err, peer.ErrNoMember):
		case err != nil:
			unknown <- fmt.Errorf("a node runs at %s, and does not tell its release: %w", addr, err)
		case build.Level <= meta.BaseLevel:
			old <- addr
		}
	})
	if len(unknown) > 0 {
		return fmt.Errorf("%w, and nothing has changed: %w", ErrOldCluster, <-unknown)
	}
	if len(old) == 0 {
		return nil
	}
	base := releases.At(meta.BaseLevel).Version
	return fmt.Errorf("%w: this directory has not completed an upgrade to %s, and the node at %s runs that release or an older one; "+
		"nothing has changed: either stop all nodes before you start this release, or first run %[2]s on all nodes, without upgrade.hold, "+
		"until millrace cluster status shows that the upgrade is complete", ErrOldCluster, base, <-old)
}

// refuseOldCluster returns ErrOldCluster if the cluster that has just added this node, and has sent f, is below
// meta.BaseLevel. Only that reply tells the level, so the node is a member by then. Its directory is left in a state
// that the cluster's release can open.
func (f *bootstrapState) refuseOldCluster(self meta.NodeID) error {
	if f.Reached >= meta.BaseLevel {
		return nil
	}
	return fmt.Errorf("%w: it has not completed an upgrade to %s, so this release cannot run in it; this node is now its member %s: "+
		"either start it with %[2]s, or remove it with millrace cluster remove %[3]s", ErrOldCluster, releases.At(meta.BaseLevel).Version, self)
}

// storedPeers returns the seeds, and the addresses that the directory has for the other members. It writes nothing.
func (o *Options) storedPeers(self meta.NodeID, f *bootstrapState) []string {
	members, err := storedMembers(o.Disk)
	if err != nil {
		o.Log.Warn("cannot read the members from the metadata log; some may not be asked for their release", "error", err)
	}
	addrs := slices.Clone(o.Seeds)
	for _, m := range slices.Concat(members, f.Members) {
		if m.ID != self {
			addrs = append(addrs, m.Peer)
		}
	}
	addrs = slices.DeleteFunc(addrs, func(addr string) bool { return addr == "" || addr == o.Peer })
	slices.Sort(addrs)
	return slices.Compact(addrs)
}

// storedMembers returns the members according to the metadata log of a stopped node.
func storedMembers(disk vfs.FS) ([]meta.Node, error) {
	s, err := readSurvivor(Directory{Disk: disk})
	if err != nil {
		return nil, err
	}
	log, _, err := bestCopy([]*survivor{s}, metaDir)
	if err != nil {
		return nil, err
	}
	state, _, err := replayMetadata(log)
	if err != nil {
		return nil, err
	}
	return state.Nodes(), nil
}
