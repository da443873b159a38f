package adminwire

import (
	"fmt"
	"time"
)

// ClockState is a node's verdict on its own wall clock.
type ClockState string

// The states. Only a node whose clock is ClockAgreed removes anything by age.
const (
	ClockAgreed      ClockState = "agreed"      // a majority of the nodes agrees with it
	ClockWrong       ClockState = "wrong"       // it differs from the time of a majority, which the node uses instead
	ClockUnconfirmed ClockState = "unconfirmed" // no majority agrees, but nothing shows that it is wrong
	ClockDisputed    ClockState = "disputed"    // it differs from another node's, and no majority has decided
	ClockJumped      ClockState = "jumped"      // it has jumped since the node started, and no majority has decided
	ClockUnknown     ClockState = "unknown"     // the node is down, or its version does not compare clocks
)

// Clock describes a node's wall clock.
type Clock struct {
	State       ClockState `json:"state"`
	AheadMillis int64      `json:"ahead_ms,omitempty"` // if it is wrong, disputed or jumped; negative = behind
}

// WallClock returns the state of the node's clock with its error.
func (n *Node) WallClock() Clock { return Clock{n.Clock, n.ClockAheadMillis} }

// Suspect reports that the clock differs from another one, and is not known to be right.
func (c Clock) Suspect() bool {
	return c.State == ClockWrong || c.State == ClockDisputed || c.State == ClockJumped
}

// Difference is the error of a suspect clock in words, such as "2h0m0s ahead".
func (c Clock) Difference() string {
	d := (time.Duration(c.AheadMillis) * time.Millisecond).Round(time.Second)
	if d < 0 {
		return fmt.Sprint(-d, " behind")
	}
	return fmt.Sprint(d, " ahead")
}
