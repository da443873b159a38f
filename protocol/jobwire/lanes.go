package jobwire

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// This file chooses the priority that a consumer of several partitions asks for next, and in a fair queue the
// partition. No broker can choose them, because the partitions may have different leaders.

// SuspectGap is how long a message that is on its last attempt after a lost lease has to kill its worker before the
// next such message is requested.
const SuspectGap = 50 * time.Millisecond

// LaneScheduler is weighted fair queuing over protocol.LaneWeights. The zero value is ready for use.
type LaneScheduler struct {
	served [protocol.Lanes]uint64 // virtual time
	clock  uint64                 // served of the lane that was charged last
}

// cost returns how much one message advances its lane's virtual time. It is inverse to the lane's weight, so that a
// heavier lane gets its turn more often.
func cost(l protocol.Lane) uint64 { return 1 << 16 / uint64(protocol.LaneWeights[l]) }

// Pick returns the lane (priority) to ask for next among those that are present, or protocol.Lanes if none is. With
// strict that is the highest; otherwise it is the one that has been served least for its weight. alone reports that no
// other lane has messages.
func (s *LaneScheduler) Pick(present [protocol.Lanes]bool, strict bool) (lane protocol.Lane, alone bool) {
	lane, alone = protocol.Lanes, true
	for l := range protocol.Lanes {
		switch {
		case !present[l]:
			s.served[l] = max(s.served[l], s.clock) // an empty lane saves up nothing
		case lane == protocol.Lanes:
			lane = l
		default:
			alone = false
			if !strict && s.served[l]+cost(l) < s.served[lane]+cost(lane) {
				lane = l
			}
		}
	}
	return lane, alone
}

// Charge counts n messages of a lane.
func (s *LaneScheduler) Charge(lane protocol.Lane, n int) {
	s.served[lane] += uint64(n) * cost(lane)
	s.clock = s.served[lane]
}

// LaneShare returns how many messages a consumer may request from one lane at once while other lanes have messages too.
// That is the lane's weight as a percentage of window, the consumer's largest request, and at least 1.
func LaneShare(lane protocol.Lane, window int) int {
	return max(1, window*int(protocol.LaneWeights[lane])/100)
}

// OnlyLane returns the flags of a CREDIT that asks only for messages of one lane. Each lane has a bit that skips it, so
// all of those bits but one are set.
func OnlyLane(lane protocol.Lane) uint32 {
	return (protocol.CreditSkip<<protocol.Lanes - protocol.CreditSkip) &^ (protocol.CreditSkip << lane)
}
