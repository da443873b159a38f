package kafkawire

import (
	"encoding/json"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// MaxHost bounds the bytes of a member's host.
const MaxHost = 100

// maxHandoff has room for the longest rebalance timeout of Kafka's protocol, and a session.
const maxHandoff = 1 << 32 * time.Millisecond

// maxAssignors is the number of bits in the flags of a join.
const maxAssignors = 16

// GroupDetails is the Client of a GROUP_JOIN with protocol.GroupDetails. That message is released, and cannot gain fields.
type GroupDetails struct {
	Client  string        `json:"client,omitempty"`
	Host    string        `json:"host,omitempty"`    // as the gateway reports it; only displayed
	Handoff time.Duration `json:"handoff,omitempty"` // how long a patient member may keep a revoked partition; 0 = 5 min

	// Assignors has the join flag of each standard assignor that the member supports, the preferred one first.
	Assignors []uint16 `json:"assignors,omitempty"`

	Consumer Consumer `json:"consumer,omitzero"`  // zero unless the member uses Kafka's consumer protocol
	Named    []int    `json:"named,omitempty"`    // with a pattern: the ascending indexes of the sorted topics that it also names
	Replaces bool     `json:"replaces,omitempty"` // it is a new process of its instance, in spite of protocol.GroupReturns

	// Skips says that the member does not begin at the start of a partition in which the group has no position.
	Skips bool `json:"skips,omitempty"`

	// Lease says that the member may work on its partitions until its last heartbeat has run out, even without a connection.
	Lease bool `json:"lease,omitempty"`
}

// AddTo puts the details into a join request. That message cannot gain fields, so they travel as JSON in its Client
// field, and a flag says so.
func (d GroupDetails) AddTo(m *protocol.GroupJoin) error {
	encoded, err := json.Marshal(d)
	m.Flags, m.Client = m.Flags|protocol.GroupDetails, string(encoded)
	return err
}

// GroupDetailsOf returns the details of a join, or only the client's name if it has none.
func GroupDetailsOf(m *protocol.GroupJoin) (d GroupDetails, err error) {
	if m.Flags&protocol.GroupDetails == 0 {
		return GroupDetails{Client: m.Client}, nil
	}
	if json.Unmarshal([]byte(m.Client), &d) != nil || len(d.Host) > MaxHost || len(d.Assignors) > maxAssignors || d.Handoff < 0 || d.Handoff > maxHandoff ||
		!d.Consumer.withinLimits() {
		return d, &protocol.Error{Code: protocol.BadRequest, Detail: "the details of GROUP_JOIN are malformed or out of range"}
	}
	return d, nil
}
