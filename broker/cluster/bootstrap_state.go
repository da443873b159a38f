package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	topicdir "github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The CLUSTER file is a sealed file whose body is a bootstrapState as JSON. It is written before NODE names the
// cluster, and again when the node's metadata is rebuilt, when the cluster's level changes, or by a recovery. All
// versions have the same body. The number only keeps out the releases that would misread the data.
const (
	clusterFile            = "CLUSTER"
	clusterFileKind        = "cluster"
	clusterFileBaseVersion = 7 // at meta.BaseLevel
	clusterFileVersion     = 8 // above it
)

// bootstrapState is what a member must know before it can read or receive the metadata log: which cluster it belongs
// to, its ID in the metadata group, and the state to which the log's first command applies. It is the content of the
// CLUSTER file, and the reply to a node that joins.
type bootstrapState struct {
	Cluster uint64       `json:"cluster"`
	Genesis meta.Genesis `json:"genesis"`           // equal on all members
	Replica uint64       `json:"replica"`           // this node's id in the metadata group
	Members []meta.Node  `json:"members,omitempty"` // when this node joined; empty on a founder
	Access  meta.Access  `json:"access,omitzero"`   // likewise; older tables are not installed during the replay
	Level   meta.Level   `json:"level,omitempty"`   // that all members were last known to have
	Reached meta.Level   `json:"reached,omitempty"` // the highest level that the data may depend on
	Renewed bool         `json:"renewed,omitempty"` // only in the reply to joinRequest.Rebuild

	Unfinished *unfinished `json:"unfinished,omitempty"` // nil unless a recovery is under way
}

// IsMember reports whether a data directory belongs to a cluster.
func IsMember(disk vfs.FS) bool {
	node, err := nodefile.Read(disk)
	return err == nil && node.Cluster != 0
}

// readIdentity returns the node's ID from NODE and its bootstrap state from CLUSTER, or from the previous copy if
// CLUSTER is damaged. It refuses files that name different clusters.
func readIdentity(disk vfs.FS) (meta.NodeID, *bootstrapState, error) {
	node, err := nodefile.Read(disk)
	if err != nil {
		return 0, nil, err
	}
	body, _, err := sealed.ReadEither(disk, clusterFile, clusterFileKind, clusterFileVersion)
	if replica.IsDamage(err) {
		var failed error
		if body, _, failed = sealed.ReadEither(disk, clusterFile+".prev", clusterFileKind, clusterFileVersion); failed != nil {
			return 0, nil, fmt.Errorf("%s and its previous copy are damaged or missing (%w); %s", clusterFile, err, replaceAdvice)
		}
	} else if err != nil {
		return 0, nil, err
	}
	f := new(bootstrapState)
	if err := json.Unmarshal(body, f); err != nil {
		return 0, nil, fmt.Errorf("%s: %w", clusterFile, err)
	}
	if f.Cluster != node.Cluster {
		return 0, nil, fmt.Errorf("%s names cluster %016x, but %s names %016x", clusterFile, f.Cluster, nodefile.Name, node.Cluster)
	}
	return meta.NodeID(node.ID), f, nil
}

// writeBootstrapState replaces CLUSTER. It writes twice, so that the previous copy, which readIdentity falls back on,
// is current too.
func writeBootstrapState(disk vfs.FS, f *bootstrapState) error {
	body, err := json.Marshal(f)
	version := clusterFileBaseVersion
	if f.Reached > meta.BaseLevel {
		version = clusterFileVersion
	}
	for i := 0; i < 2 && err == nil; i++ {
		err = sealed.Write(disk, clusterFile, clusterFileKind, version, body)
	}
	return err
}

// CheckIdentity refuses the directory of a member that has lost its NODE file.
// Such a directory is recognized by its metadata log or Raft state, and would
// otherwise be taken for a new one.
func CheckIdentity(disk vfs.FS) error {
	if _, err := nodefile.Read(disk); !replica.IsDamage(err) {
		return nil
	}
	for _, dir := range []string{metaDir, path.Dir(runsFile)} {
		if _, err := disk.Stat(path.Join(dir, "MANIFEST")); err == nil {
			return fmt.Errorf("%w, and its %s file is missing or damaged; %s", nodefile.ErrMember, nodefile.Name, replaceAdvice)
		}
	}
	return nil
}

// enroll turns a locked data directory into that of a member. It writes the cluster's users and the bootstrap state
// first, and NODE last, so that a crash does not leave a member without them.
func enroll(disk vfs.FS, f *bootstrapState) error {
	table := f.Access.Table
	if len(table) == 0 {
		table = f.Genesis.Access
	}
	table, err := withoutEdits(table)
	if err != nil {
		return err
	}
	if len(table) > 0 {
		if err := sealed.Write(disk, guard.File, guard.Kind, auth.Version, table); err != nil {
			return err
		}
	}
	if err := writeBootstrapState(disk, f); err != nil {
		return err
	}
	node, err := nodefile.Read(disk)
	if err != nil {
		return err
	}
	node.Cluster = f.Cluster
	return nodefile.Enroll(disk, node)
}

// claimEmpty locks a data directory that is about to found or join a cluster, and returns its node ID, which it creates
// if needed. It refuses a directory that belongs to a cluster or has a standalone broker's topics. holder describes the
// caller to any other process that finds the directory locked.
func claimEmpty(disk vfs.FS, holder string) (self meta.NodeID, unlock func() error, err error) {
	lock, err := disk.Lock("LOCK", holder)
	if err != nil {
		return 0, nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, lock.Close())
		}
	}()
	if err := CheckIdentity(disk); err != nil {
		return 0, nil, err
	}
	if err := nodefile.RefuseMember(disk, "use an empty directory"); err != nil {
		return 0, nil, err
	}
	if topics, err := disk.ReadDir(topicdir.Root); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, nil, err
	} else if len(topics) > 0 {
		return 0, nil, errors.New("the directory has a standalone broker's topics; use an empty directory, or make this one the first node with millrace cluster init")
	}
	node, err := nodefile.Read(disk)
	if errors.Is(err, fs.ErrNotExist) {
		node = nodefile.Node{ID: rand.Uint64() | 1, Clean: true} // never 0, which means no node
		err = nodefile.Write(disk, node)
	}
	return meta.NodeID(node.ID), lock.Close, err
}

// readAccess returns the table of users and rules in a directory's ACCESS file, or nil if there is no such file.
// Appended edits are folded into the table.
func readAccess(disk vfs.FS) ([]byte, error) {
	body, _, err := sealed.ReadEither(disk, guard.File, guard.Kind, guard.NewestVersion)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return withoutEdits(body)
}

// Found makes directories without topics the members of a new cluster, with the users of the first one. The nodes
// find each other through Options.Seeds.
func Found(disks ...vfs.FS) (err error) {
	f := bootstrapState{Level: meta.CurrentLevel, Reached: meta.BaseLevel}
	for _, disk := range disks {
		self, unlock, failed := claimEmpty(disk, "millrace cluster init")
		if failed != nil {
			return failed
		}
		defer func() { err = errors.Join(err, unlock()) }()
		f.Genesis.Nodes = append(f.Genesis.Nodes, meta.Node{ID: self})
	}
	f.Cluster = uint64(f.Genesis.Nodes[0].ID)
	if f.Genesis.Access, err = readAccess(disks[0]); err != nil {
		return err
	}
	for i, disk := range disks {
		f.Replica = uint64(i) + 1
		if err := enroll(disk, &f); err != nil {
			return err
		}
	}
	return nil
}

// Init makes an empty directory, or a stopped standalone broker's, the only member of a new cluster. Its logs stay as
// they are. Topics that do not set replicas get the given number. The node's id becomes the cluster id, so clients
// see the same broker as before. Init returns that id and the number of topics.
func Init(disk vfs.FS, now func() int64, replicas int) (cluster uint64, topics int, err error) {
	const holder = "millrace cluster init"
	if err := nodefile.RefuseMember(disk, "other nodes join it with --join"); err != nil {
		return 0, 0, err
	}
	// Open the directory as a standalone broker, to read its topics. Whether the upgrade is held is decided when the
	// member starts.
	b, err := broker.Open(broker.Options{FS: disk, Now: now, Holder: holder, Upkeep: -1, UpgradeHold: meta.HoldAt(meta.BaseLevel)})
	if err != nil {
		return 0, 0, err
	}
	self := meta.NodeID(b.NodeID())
	f := bootstrapState{Cluster: uint64(self), Replica: 1, Level: meta.CurrentLevel, Reached: b.Level(), Genesis: meta.Genesis{Nodes: []meta.Node{{ID: self}}}}
	f.Genesis.Topics, f.Genesis.Spent, err = b.AsMetadata()
	if err = errors.Join(err, b.Close()); err != nil {
		return 0, 0, err
	}
	lock, err := disk.Lock("LOCK", holder)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	for _, t := range f.Genesis.Topics {
		if _, set := t.Settings.Get(protocol.SettingReplicas); !set {
			t.Settings = append(t.Settings, protocol.Setting{ID: protocol.SettingReplicas, Value: uint64(replicas)})
		}
		for _, p := range partitionsOf(t) {
			// The founding replica continues the log's term, which is above 1 if the log comes from a cluster's backup.
			m, err := readManifest(vfs.Folder(disk, p.dir()))
			if err != nil {
				return 0, 0, fmt.Errorf("%s: %w", p, err)
			}
			p.placement().Replicas = []meta.Replica{meta.Founder(self, m.Term)}
		}
	}
	if f.Genesis.Access, err = readAccess(disk); err != nil {
		return 0, 0, err
	}
	return f.Cluster, len(f.Genesis.Topics), enroll(disk, &f)
}
