package forward

import (
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Fitness says whether clients would be better served by another node.
type Fitness uint32

// The states of a node.
const (
	Fit     Fitness = iota
	CutOff          // a majority of the nodes is unreachable. The node cannot know whether they are running
	Stalled         // its disk hangs
)

// Err returns the reason why the node is unfit, or nil.
func (f Fitness) Err() error {
	switch f {
	case CutOff:
		return errCutOff
	case Stalled:
		return errStalled
	}
	return nil
}

var (
	errCutOff  = &protocol.Error{Code: protocol.NoQuorum, Detail: "this node cannot reach a majority of the nodes", Hint: "use another node"}
	errStalled = &protocol.Error{Code: protocol.NoQuorum, Detail: "this node's disk does not respond", Hint: "use another node"}
)

// fitness is whether this node should keep serving clients. It ignores short interruptions in what the Cluster reports,
// so that clients are not sent away needlessly.
type fitness struct {
	cutOffAt time.Time // owned by the caller of Assess; zero = the node is not cut off
	state    atomic.Uint32
}

// Assess updates the node's fitness and returns it. One goroutine calls it several times a second. A node counts as cut
// off after half an election timeout, which is long enough to replace connections that were merely closed.
func (r *Router) Assess(now time.Time) Fitness {
	f := &r.fitness
	state := r.cluster.Fitness()
	if state != CutOff {
		f.cutOffAt = time.Time{}
	} else if f.cutOffAt.IsZero() {
		f.cutOffAt = now
	}
	if state == CutOff && now.Sub(f.cutOffAt) < r.cluster.ElectionTimeout()/2 {
		state = Fit
	}
	f.state.Store(uint32(state))
	return state
}

// Fitness returns the result of the last Assess.
func (r *Router) Fitness() Fitness { return Fitness(r.fitness.state.Load()) }
