package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	topicdir "github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// diskWorkers is how many replicas are opened or removed at a time.
	diskWorkers = 16
	// applyRetry separates attempts to carry out a change that failed, such as on a full disk.
	applyRetry = time.Second
)

// applier carries out committed metadata commands on this node. It applies them to the metadata state first, and then
// makes the broker and the replicas match that state. The second step can fail, for example on a full disk, so the
// applier remembers what is left and retries it.
//
// Ownership: one goroutine, except where noted.
type applier struct {
	mu      sync.Mutex     // held by apply, and while the group is replaced
	group   *replica.Group // the metadata group
	commits chan struct{}  // capacity 1
	index   uint64         // of the last frame applied to the state

	snapshots snapshots

	// Changes that are in the state, but that this node has not carried out yet.
	changed map[uint64]*meta.Topic
	deleted map[uint64]*meta.Topic
	access  bool
	nodes   bool

	failure atomic.Pointer[error] // why some of that is left; read by anyone
}

// init prepares the applier for the node's start. It marks the users, the nodes and every topic of the initial state as
// changed, because the broker has not been told of any of them yet.
func (a *applier) init(s *meta.State) {
	a.commits, a.changed, a.deleted = make(chan struct{}, 1), map[uint64]*meta.Topic{}, map[uint64]*meta.Topic{}
	a.access, a.nodes = true, true
	for _, t := range s.Topics() {
		a.changed[t.ID] = t
	}
}

func (a *applier) wake() {
	concurrent.Wake(a.commits)
}

// followMetadata applies metadata commands as they are committed, and retries unfinished changes, until the node is
// closed. A damaged metadata log is rebuilt if there are other nodes. After any other error the node fails, because it
// would serve from stale metadata.
func (n *Node) followMetadata() {
	for {
		var retry <-chan time.Time
		if n.applier.failure.Load() != nil || n.applier.snapshots.retryAt.Load() != nil {
			retry = time.After(applyRetry)
		}
		select {
		case <-n.applier.commits:
		case <-retry:
		case <-n.life.Done():
			return
		}
		if err := n.apply(); replica.IsDamage(err) && len(n.peers()) > 1 {
			n.metadataUnreadable(err)
		} else if err != nil {
			err = fmt.Errorf("metadata log: %w", err)
			n.applier.failure.Store(&err)
			n.log.Error("this node no longer follows the metadata", "error", err)
			n.options.Fail(err)
			return
		}
	}
}

// apply brings the node up to the committed metadata. It returns an error only if a command cannot be read or applied
// to the state. A change that the broker or a replica could not carry out is kept in applier.failure, and retried.
func (n *Node) apply() error {
	a := &n.applier
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := n.readCommands(); err != nil {
		return err
	}
	topics, err := n.updateBroker()
	// Requests wait for a partition's leader anyway, so proposers need not wait for its replicas to open.
	n.catalog.applied.Store(a.index)
	n.catalog.progress.notify()
	n.trimMetadata()
	if err = errors.Join(err, n.openReplicas(topics)); err == nil {
		a.failure.Store(nil)
	} else if last := a.failure.Swap(&err); last == nil || (*last).Error() != err.Error() {
		n.log.Error("a metadata change could not be carried out and will be retried", "error", err)
	}
	return nil
}

// readCommands applies the newly committed commands to the metadata state, and notes in the applier which topics, users
// and nodes they changed. It begins from a snapshot at the first call, and when the next command has been trimmed from
// the log.
func (n *Node) readCommands() error {
	a := &n.applier
	if a.index == 0 {
		if err := n.restoreSnapshot(); err != nil {
			return err
		}
	}
	commit := a.group.Applicable()
	if a.index >= commit {
		return nil
	}
	frames := a.group.Log().FrameReader()
	defer frames.Close()
	for ; a.index < commit; a.index++ {
		f, err := frames.Read(a.index + 1)
		if errors.Is(err, storage.ErrNoFrame) {
			if err := n.skipTrimmed(err); err != nil {
				return err
			}
			return n.readCommands()
		} else if err != nil {
			return err
		}
		a.snapshots.grown += len(f)             // the growth of the log decides when trimMetadata writes a snapshot
		if f.Opcode() != protocol.ControlNone { // one of Raft's own records
			continue
		}
		c, err := meta.Decode(f.Body())
		if err != nil {
			return fmt.Errorf("index %d: %w", a.index+1, err)
		}
		n.catalog.mu.Lock()
		members := n.catalog.state.Nodes()
		change, err := n.catalog.state.Apply(&c)
		if change.Nodes != nil {
			n.catalog.noteFormer(members) // so that a repeated removal by address is still recognized
		}
		n.catalog.mu.Unlock()
		// The leader has checked the command against the same state, so a refusal here is fatal.
		if err != nil {
			return fmt.Errorf("index %d: this node refuses a committed command: %w", a.index+1, err)
		}
		for _, t := range change.Topics {
			a.changed[t.ID] = t
		}
		if change.Deleted != nil {
			delete(a.changed, change.Deleted.ID)
			a.deleted[change.Deleted.ID] = change.Deleted
		}
		a.access = a.access || change.Access != nil
		a.nodes = a.nodes || change.Nodes != nil
	}
	return nil
}

// updateBroker carries out the metadata changes that the applier has noted: it connects to new nodes, installs the
// users and rules, and tells the broker of deleted and changed topics. A change that fails stays noted for a retry. It
// returns the changed topics, whose replicas have to be checked next.
//
// The users are left alone while an offline edit waits to be proposed, and while the log replays tables older than the
// one that this node received when it joined.
func (n *Node) updateBroker() (topics []*meta.Topic, failed error) {
	a := &n.applier
	if a.nodes {
		n.updateRoster(memberList{n.catalog.state.Nodes(), n.catalog.state.Removed()}, fromMetadata)
		a.nodes = false
	}
	if access := n.catalog.state.Access(); a.access && !n.edited.Load() {
		if len(access.Table) > 0 && access.Version >= n.bootstrap.Access.Version {
			failed = n.installAccess(access)
		}
		a.access = failed != nil
	}
	// Deletions come first, because a new topic may have the name of a deleted one.
	for id, t := range a.deleted {
		if err := n.dropTopic(t); err != nil {
			failed = errors.Join(failed, err)
		} else {
			delete(a.deleted, id)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(a.changed)) {
		n.leaders.expect(a.changed[id])
		if err := n.host.ApplyTopic(a.changed[id]); err != nil {
			failed = errors.Join(failed, err)
		} else {
			topics = append(topics, a.changed[id])
		}
	}
	return topics, failed
}

// topicPartition is one partition of a topic, as the metadata describes it.
type topicPartition struct {
	topic  *meta.Topic
	number uint32
}

func (p topicPartition) id() meta.PartitionID {
	return meta.PartitionID{Topic: p.topic.ID, Partition: p.number}
}

func (p topicPartition) dir() string {
	return path.Join(topicdir.Dir(p.topic.Name, p.topic.ID), strconv.Itoa(int(p.number)))
}

func (p topicPartition) placement() *meta.Partition { return &p.topic.Partitions[p.number] }

// String returns TOPIC/PARTITION.
func (p topicPartition) String() string { return fmt.Sprintf("%s/%d", p.topic.Name, p.number) }

func partitionsOf(topics ...*meta.Topic) (list []topicPartition) {
	for _, t := range topics {
		for i := range t.Partitions {
			list = append(list, topicPartition{t, uint32(i)})
		}
	}
	return list
}

// eachPartition calls f for the partitions of the topics, several at a time. It returns the first error of each topic.
func (n *Node) eachPartition(topics []*meta.Topic, f func(topicPartition) error) map[uint64]error {
	var mu sync.Mutex
	failed := map[uint64]error{}
	concurrent.Each(partitionsOf(topics...), diskWorkers, func(p topicPartition) {
		err := n.life.Err()
		if err == nil {
			err = f(p)
		}
		mu.Lock()
		defer mu.Unlock()
		if err != nil && failed[p.topic.ID] == nil {
			failed[p.topic.ID] = fmt.Errorf("%s: %w", p, err)
		}
	})
	return failed
}

// dropTopic carries out the deletion of a topic on this node. It tells the broker, removes the topic's replicas, and
// then removes the topic's directory. It can be repeated after a failure or a restart.
func (n *Node) dropTopic(t *meta.Topic) error {
	n.host.TopicDeleted(t.ID)
	n.leaders.forget(t.ID)
	// The directory goes last, so without it this is the replay of a deletion that was completed.
	if _, err := n.options.Disk.Stat(topicdir.Dir(t.Name, t.ID)); !errors.Is(err, fs.ErrNotExist) {
		if err := n.eachPartition([]*meta.Topic{t}, n.dropReplica)[t.ID]; err != nil {
			// Unless this node is stopping, every replica has stopped and only files remain. So the topic's memory is
			// released now, and a later attempt removes the files.
			if n.life.Err() == nil {
				n.host.ForgetTopic(t.ID)
			}
			return err
		}
	}
	return n.host.DropTopic(t.Name, t.ID)
}

// dropReplica deletes this node's log and Raft state of a partition. It does nothing if the node has neither, which is
// the case for a partition whose replicas are all on other nodes.
func (n *Node) dropReplica(p topicPartition) error {
	if _, err := n.options.Disk.Stat(p.dir()); errors.Is(err, fs.ErrNotExist) && n.raft.StoredID(p.id()) == 0 {
		return nil
	}
	return n.raft.Remove(p.id(), p.dir())
}

// placeReplica makes this node's replica of a partition match the metadata. It starts the replica that the metadata
// assigns to the node, after stopping an older one that is being replaced. It deletes a replica that has moved away.
func (n *Node) placeReplica(p topicPartition) error {
	self, local := p.placement().Local(n.self)
	// stored is the ID of the replica whose Raft state this node has, or 0 if it has none.
	switch stored := n.raft.StoredID(p.id()); {
	case stored > p.placement().HighestID(): // the metadata here is older than the replica
		return nil
	// The stored replica has a successor. Stop it here; starting the successor sets its files aside.
	case stored != 0 && stored < self.ID:
		if g := n.raft.Group(p.id()); g != nil {
			// If the replica is stuck in a read of the disk, fail instead of waiting, so that other changes are not held up.
			if err := g.BlockedRead(); err != nil && !g.TryStop() {
				return err
			}
			if err := g.Stop(); err != nil {
				n.log.Warn("closing a replaced replica failed", "partition", p.String(), "error", err)
			}
		}
	// The replica has moved away.
	case stored != 0 && !local:
		if err := n.raft.Remove(p.id(), p.dir()); err != nil {
			return err
		}
		n.log.Info("replica deleted, because its partition has dropped it", "partition", p.String(), "replica", stored)
	case stored == 0 && !local && p.placement().Version != 0 && !n.started.Load():
		return n.dropReplica(p) // a crash may have left a directory without any Raft state
	}
	if !local {
		return nil
	}
	return n.openReplica(p, self)
}

// openReplicas starts and deletes this node's replicas of the topics, and passes the topics' settings to those that
// run. A topic for which that fails stays in applier.changed, and is retried.
func (n *Node) openReplicas(topics []*meta.Topic) (err error) {
	if admitted, err := n.admitReplicas(); !admitted {
		return err
	}
	failed := n.eachPartition(topics, n.placeReplica)
	for _, t := range topics {
		if failed[t.ID] == nil {
			delete(n.applier.changed, t.ID)
		} else if n.life.Err() == nil {
			err = failed[t.ID]
		}
	}
	return err
}

// openReplica starts a replica, or only updates its log's options if it runs already. One of the partition's first
// replicas starts with the initial membership, and with the restored files if the topic comes from a backup. A replica
// that was added later starts without members, and waits for the leader.
func (n *Node) openReplica(p topicPartition, self meta.Replica) error {
	options, err := clusterapi.LogOptions(p.topic)
	if err != nil {
		return err
	}
	if g := n.raft.Group(p.id()); g != nil {
		if log := g.Log(); log != nil {
			log.SetOptions(options)
		}
		return nil
	}
	founders := p.placement().Founders()
	if !slices.Contains(founders, self) {
		founders = nil
	} else if err := n.adoptSeed(p, self); err != nil {
		return err
	}
	g, err := n.raft.Start(replica.GroupConfig{ID: p.id(), Dir: p.dir(), Log: options, Self: self.ID, Members: founders, Host: partitionHost{n},
		OnSnapshot: n.archives.compare, CheckCheckpoint: acceptCheckpoint})
	// Raft does not replicate archived segments, so copyArchives has to look for missing ones.
	if err == nil && g.MayLackArchive() {
		n.archives.compare(p.id())
	}
	return err
}
