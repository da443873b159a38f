package kafkawire

import "time"

// Find asks for the native member that the Caller names, with what a gateway needs to act for it.
const Find Verb = "find"

// The limits of a Consumer, in bytes.
const (
	MaxConsumerName = 200 // its ID and its rack
	MaxPattern      = 4096
)

// Consumer is what a member of Kafka's consumer protocol (KIP-848) has declared. Its client sends each field once, so
// the coordinator keeps them for the next gateway. Such a member may have no topics.
type Consumer struct {
	ID        string        `json:"id"`
	Rack      string        `json:"rack,omitempty"`
	Assignor  string        `json:"assignor,omitempty"` // empty = it has no preference
	Pattern   string        `json:"pattern,omitempty"`
	Rebalance time.Duration `json:"rebalance,omitempty"`
	Released  bool          `json:"released,omitempty"` // it is static and has stopped, so another process may replace it
}

func (c Consumer) withinLimits() bool {
	return max(len(c.ID), len(c.Rack), len(c.Assignor)) <= MaxConsumerName && len(c.Pattern) <= MaxPattern
}
