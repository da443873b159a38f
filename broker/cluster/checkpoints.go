package cluster

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// errNoUsableCheckpoint is why a replica is not rebuilt when no replica can restore the partition's state.
var errNoUsableCheckpoint = errors.New("no replica is undamaged: stop each replica's node in turn and run millrace repair on its data directory, which says what is lost")

// acceptCheckpoint checks a checkpoint that a follower has copied from its leader. A checkpoint is the saved state of a
// partition's queues and groups, and allows older frames to be removed. One that cannot be restored is refused, so that
// the follower keeps those frames. One written by a newer release is accepted, since this node can read it after its
// own upgrade.
func acceptCheckpoint(body []byte) error {
	if err := partition.CheckCheckpoint(body); !errors.Is(err, sealed.ErrNewer) {
		return err
	}
	return nil
}

// checkCheckpoints tests whether a replica could restore its partition's state from its checkpoints. A follower does
// not otherwise use them, so a fault would show only at a failover. If the replica could not, it is marked as damaged,
// and the fault is returned.
func (n *Node) checkCheckpoints(g *replica.Group) error {
	id := g.Status().ID
	var topic *meta.Topic
	n.read(func(s *meta.State) { topic = s.TopicByID(id.Topic) })
	if topic == nil {
		return nil
	}
	faults, _ := partition.CheckpointFaults(n.host.Store().FS(), topicPartition{topic, id.Partition}.dir()) // Group.Scrub judges files that cannot be read
	if len(faults) == 0 || !faults[0].Fatal {
		return nil
	}
	err := fmt.Errorf("%s: %w", faults[0].File, faults[0].Err)
	g.MarkDamaged(err)
	return err
}

// takeovers remembers why this node, after winning an election, could not start to serve a partition. The health report
// shows that until the partition has a leader.
//
// Bounds: one entry for each replica on this node.
type takeovers struct {
	mu     sync.Mutex
	failed map[meta.PartitionID]error
}

// note records why this node could not start to serve a partition. A nil error clears the record.
func (t *takeovers) note(id meta.PartitionID, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.failed == nil {
		t.failed = map[meta.PartitionID]error{}
	}
	t.failed[id] = err
	if err == nil {
		delete(t.failed, id)
	}
}

// takeoverProblems returns the health report's lines about partitions that this node could not start to serve after
// winning their election. It describes one and counts the others. It also forgets the failures of partitions that have
// found a leader since, or no longer have a replica here.
func (n *Node) takeoverProblems() (list []string) {
	t := &n.takeovers
	t.mu.Lock()
	failed := maps.Clone(t.failed)
	t.mu.Unlock()
	for id, err := range failed {
		if leader, _ := n.Leader(id); leader != 0 || n.raft.Group(id) == nil {
			t.note(id, nil)
		} else if remedy := partition.Remedy(err); remedy != "" { // otherwise it is reported as damage
			list = append(list, fmt.Sprintf("this node cannot serve %.500s; %s", err, remedy))
		}
	}
	slices.Sort(list)
	if len(list) > 1 {
		return []string{list[0], fmt.Sprintf("this node cannot serve %s", display.Count(len(list)-1, "other partition"))}
	}
	return list
}
