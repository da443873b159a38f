package meta

import (
	"github.com/millrace-mq/millrace/internal/message/schemawire"
	"github.com/millrace-mq/millrace/protocol"
)

// Founders returns the first replicas of a group whose nodes have equal copies of a log that ends in the given term.
func Founders(nodes []NodeID, term uint32) []Replica {
	replicas := make([]Replica, len(nodes))
	for i, node := range nodes {
		replicas[i] = Founder(node, term+termMargin)
		replicas[i].ID += uint64(i)
	}
	return replicas
}

// RestoredEpochs returns Topic.Epochs for a restored topic. It fences the owners in the backup, whose highest epoch is
// own, and those of the deleted topics.
func RestoredEpochs(own, spent uint32) uint32 { return max(own, spent) + 1 }

// complete adds the replicas for which a restore had no node.
func (loads placer) complete(c *CreateTopic) {
	for _, a := range loads.extend(&Topic{Partitions: c.Placement}, c.Settings) {
		c.Placement[a.Partition].add(a.Node)
	}
}

// restoreTopic gives a new topic what c.Restored has.
func (s *State) restoreTopic(t *Topic, c *CreateTopic) error {
	for _, p := range c.Placement {
		for _, node := range p.Nodes() {
			if i := s.nodeIndex(node); i < 0 {
				return refuse(protocol.BadRequest, "a node was removed during the restore; run it again")
			} else if s.nodes[i].Removing {
				return refuse(protocol.BadRequest, "the removal of node %s began during the restore; run it again", s.nodes[i].Name())
			}
		}
	}
	from := c.Restored
	t.Epochs, t.Generation = RestoredEpochs(from.Epochs, s.spent), max(from.Generation, s.generation)
	t.Origins, t.Subscriptions, t.Labels, t.Schemas = from.Origins, from.Subscriptions, from.Labels, from.Schemas
	return s.checkSchemaGrowth(schemawire.History(t.Schemas).Size())
}

func (s *State) abandonRestore(id uint64) Change {
	if _, deleted := s.Deleted(id); deleted || s.byID[id] != nil {
		return Change{}
	}
	return Change{abandoned: id}
}
