package model

import "time"

// AgreementBound is the time in which all nodes stop using a node whose large packets are dropped, after one has.
const AgreementBound = 8 * time.Second

// Reachability is what the other nodes think of a node whose large packets are dropped on all paths.
type Reachability struct {
	Down, Up int // how many consider it so, AgreementBound after the first considered it down
}

// Check requires that the nodes agree. Otherwise the node could keep leading a partition with some of them, where the
// others can reach it neither directly nor through a relay.
func (r Reachability) Check() (v Verdict) {
	v.Require(r.Down == 0 || r.Up == 0, "network/agreement", "a node that loses large packets is down for %d nodes, and up for %d", r.Down, r.Up)
	return v
}
