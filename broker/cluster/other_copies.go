package cluster

import (
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// sourceCheckTime is for how many election timeouts one round of rebuilds reads other copies.
const sourceCheckTime = 5

var errStillChecking = errors.New("the copy to rebuild from is being read")

// lacks implements replica.Config.Lacks. It asks another replica whether it cannot read the wanted frames either.
// Without an answer it returns false, because that replica may still have the only good copy.
func (n *Node) lacks(r meta.Replica, id meta.PartitionID, wanted replica.Wanted) bool {
	a := n.askDigest(n.life, r, digestRequest{ID: id, Wanted: &wanted}, new(adminwire.Compared))
	return a != nil && a.Lacks
}

// sourceCheck is how far the copy that a rebuild relies on has been read.
type sourceCheck struct {
	source     meta.Replica
	done, last uint64 // indexes; last is 0 before the first answer
}

// checkSource has the replica source read all its committed frames before a damaged replica is rebuilt from it, because
// the source may have damage that nothing has read yet. A large log takes several calls: after the time until,
// checkSource returns its progress with errStillChecking, and the caller passes that back as c. A new source starts
// from the beginning.
func (n *Node) checkSource(id meta.PartitionID, source meta.Replica, c sourceCheck, until time.Time) (sourceCheck, error) {
	if c.source != source {
		c = sourceCheck{source: source}
	}
	for time.Now().Before(until) {
		q := digestRequest{ID: id}
		// The first request names no frames, and only learns the commit index (last). The later ones read up to it.
		if c.done < c.last {
			q.From, q.To = c.done+1, c.last
		}
		var result adminwire.Compared
		a := n.askDigest(n.life, source, q, &result)
		switch {
		case a == nil:
			return c, fmt.Errorf("the copy on node %s could not be read (see millrace cluster verify): %s", n.member(source.Node).Name(), result.Problem)
		case q.From == 0:
			c.last = a.Commit
		default:
			c.done = a.Last
		}
		if c.done >= c.last {
			return c, nil
		}
	}
	return c, errStillChecking
}

// sourceFor returns the replica from which the replica on node would be rebuilt: the leader, or else another voter that
// is in sync. It returns the zero value if there is none.
func (s *survey) sourceFor(id meta.PartitionID, p *meta.Partition, node meta.NodeID) (source meta.Replica) {
	for _, r := range s.views[id].Replicas {
		if r.Node != node && r.Voter && r.State.Current() && (source.ID == 0 || r.State == adminwire.Leader) {
			source, _ = p.Local(r.Node)
		}
	}
	return source
}
