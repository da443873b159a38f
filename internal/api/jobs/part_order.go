package jobs

import (
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
)

// The ranks of parts, in the order in which an operator sees them.
const (
	unfinishedRank = iota
	failedRank
	succeededRank

	PartRanks // their number
)

// PartRank is lower for parts that are listed earlier: first those that their batch waits for, then those that failed.
func PartRank(state protocol.MessageState) int {
	switch {
	case !jobwire.Ended(state):
		return unfinishedRank
	case state == protocol.StateAcked || state == protocol.StateSettled:
		return succeededRank
	}
	return failedRank
}
