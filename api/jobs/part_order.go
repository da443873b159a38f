package jobs

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// The ranks of parts, in the order in which an operator sees them.
const (
	unfinishedRank = iota
	failedRank
	succeededRank

	PartRanks // their number
)

// PartRank returns the sort rank of a batch's part in a list for an operator. The parts that the batch still waits for
// come first, then those that failed, and last those that succeeded.
func PartRank(state protocol.MessageState) int {
	switch {
	case !jobwire.Ended(state):
		return unfinishedRank
	case state == protocol.StateAcked || state == protocol.StateSettled:
		return succeededRank
	}
	return failedRank
}
