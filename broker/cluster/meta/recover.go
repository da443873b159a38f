package meta

import "slices"

// A recovery adds these margins to counters, so that they exceed the values that only the lost nodes knew.
const (
	termMargin       = 1 << 10 // lease ids contain the term
	ownerEpochMargin = 1 << 20
	generationMargin = 1 << 10
)

// EpochMargin is what a recovery or a backup adds to a partition's epoch. With replica_ack = leader, failovers raise the
// epoch that clients see, and the copy may not record all of them. Readers notice reused offsets only if it differs.
const EpochMargin = 1 << 10

// maxRecoveries bounds Genesis.Recoveries. The oldest is forgotten.
const maxRecoveries = 16

// Founder returns the only replica of a new group whose log has no frame after the given term. Its id is above the
// ids in the log's CONF records, and records the term. A standalone broker's log has term 1, which gives id 1.
func Founder(node NodeID, term uint32) Replica {
	return Replica{ID: uint64(max(term, 1)-1)<<32 + 1, Node: node}
}

// FirstTerm returns the Raft term in which the group of a replica was founded, which Founder has encoded in the upper
// half of the replica's id.
func FirstTerm(replica uint64) uint32 { return uint32(replica>>32) + 1 }

// LogEnd is where the surviving copy of a partition ends. It is zero if there is none.
type LogEnd struct {
	Offset uint64
	Term   uint32
}

// Recover returns the first state of a cluster that continues this one on a single surviving node. The lost nodes may
// have used terms, epochs and generations that the survivor never saw, so all of those are raised by a margin. end says
// where the survivor's copy of each partition ends. old is this cluster's own first state, access the table of users
// and rules, and id a random number that identifies the recovery.
func (s *State) Recover(old Genesis, id uint64, node NodeID, access []byte, end func(PartitionID) LogEnd) Genesis {
	g := Genesis{Nodes: []Node{{ID: node}}, Access: access, Spent: s.spent, Generation: s.generation + generationMargin}
	g.Recoveries = append(slices.Clone(old.Recoveries[max(0, len(old.Recoveries)-maxRecoveries+1):]), id)
	for _, was := range s.Topics() {
		t := *was
		t.Epochs += ownerEpochMargin
		t.Generation += generationMargin
		t.Partitions, t.Subscriptions = nil, slices.Clone(was.Subscriptions)
		for i := range t.Subscriptions {
			t.Subscriptions[i].Starts = slices.Clone(t.Subscriptions[i].Starts)
		}
		for n, p := range was.Partitions {
			e := end(PartitionID{t.ID, uint32(n)})
			term := max(e.Term, FirstTerm(p.HighestID())) + termMargin
			next := Partition{Replicas: []Replica{Founder(node, term)}, Epoch: p.Epoch + EpochMargin}
			if e.Offset > 0 { // a restored partition without a log would wait for the files of its restore
				next.Restored, next.RestoredEnd = p.Restored, min(p.RestoredEnd, e.Offset)
			}
			t.Partitions = append(t.Partitions, next)
			for _, sub := range t.Subscriptions {
				if n < len(sub.Starts) { // a start in the lost suffix would skip new messages
					sub.Starts[n] = min(sub.Starts[n], e.Offset)
				}
			}
		}
		g.Topics = append(g.Topics, &t)
		g.Spent, g.Generation = max(g.Spent, was.Epochs), max(g.Generation, t.Generation)
	}
	g.Spent += ownerEpochMargin
	return g
}
