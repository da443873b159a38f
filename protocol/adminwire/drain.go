package adminwire

import "fmt"

// DrainState is the progress of a broker's drain.
type DrainState uint8

// The states.
const (
	DrainNone   DrainState = iota // clients are served
	DrainAsked                    // in drain.grace: clients are served, but readiness is denied
	DrainLeaves                   // clients are asked to leave
)

var drainStates = [...]string{"serving", "grace", "draining"}

// String names the state.
func (s DrainState) String() string {
	if int(s) < len(drainStates) {
		return drainStates[s]
	}
	return fmt.Sprintf("state(%d)", uint8(s))
}

// Drain requests the drain state, or starts a drain and shutdown. The requesting connection gets no GOAWAY and is
// closed last, so that it can keep polling.
//
//wire:message label=DRAIN
type Drain struct {
	Begin bool // start the drain
}

// DrainReply is the progress of a drain.
//
//wire:message label=DRAIN reply
type DrainReply struct {
	State       DrainState `wire:"means=drain state"`
	Connections uint32     // excluding those that only watch the drain
	Unanswered  uint32     // runs and settles
	Consumers   uint32     // of queues; they may hold leased messages
	Memberships uint32     // of groups
	LeftMillis  uint64     // while draining: until the remaining connections are closed
}
