package activity

import "github.com/millrace-mq/millrace/protocol"

// Outage is the partitions of one topic that cannot be read.
type Outage struct {
	Topic      string   `json:"topic"`
	Partitions []uint32 `json:"partitions"`
	Code       string   `json:"code" doc:"Why the first cannot be read. NO_QUORUM: it has no leader."`
	Detail     string   `json:"detail"`
}

// Outages is the reply to UNAVAILABLE.
type Outages struct {
	Topics []Outage `json:"topics,omitzero"` // by name
	More   bool     `json:"more,omitzero"`
	Hidden bool     `json:"hidden,omitzero"` // a topic that the user may not see has an outage
	Stale  bool     `json:"stale,omitzero"`  // the node reaches no metadata leader, and so names no outage
}

// AppendTo appends the reply. It halves the list of topics until that fits in one frame, and then sets More.
func (m *Outages) AppendTo(dst []byte) []byte {
	for fit := *m; ; fit.Topics, fit.More = fit.Topics[:len(fit.Topics)/2], true {
		if text := encode(&fit); len(text) <= maxReply {
			return protocol.AppendStr(dst, text)
		}
	}
}

// Decode reads the message from src.
func (m *Outages) Decode(src []byte) error { return decode(src, m) }
