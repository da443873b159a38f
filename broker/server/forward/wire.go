package forward

import (
	"encoding/json"
	"net/netip"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// Origin describes the client that a link serves.
type Origin struct {
	User     string         `json:"user,omitempty"` // authenticated by the forwarding node; empty with auth = off
	Addr     netip.AddrPort `json:"addr"`
	Host     netip.Addr     `json:"host,omitzero"` // for rules with a host; invalid = unknown
	Client   string         `json:"client"`
	MaxFrame uint32         `json:"max_frame,omitempty"`
	Leaves   bool           `json:"leaves,omitempty"` // it hangs up by itself after a GOAWAY

	Decompresses bool `json:"decompresses,omitempty"`   // it announced protocol.FeatureCompress
	ObeysKeyHash bool `json:"obeys_key_hash,omitempty"` // always set, or a node of 0.10.0 would check the partitions of keys
	ReadsLZ4     bool `json:"reads_lz4,omitempty"`      // it announced protocol.FeatureLZ4
	ReadsKafka   bool `json:"reads_kafka,omitempty"`    // it announced protocol.FeatureKafka

	// Of a HermitMQ consumer:
	Legacy *protocol.LegacyHello `json:"legacy,omitempty"`
	Resume *uint64               `json:"resume,omitempty"` // offset to start at instead of the group's position

	// Principal is User with the other names of its certificate.
	Principal string `json:"principal,omitempty"`
}

// attach returns the first frame of a link.
func (o *Origin) attach() ([]byte, error) {
	payload, err := json.Marshal(o)
	return appendRequest(nil, nodeop.Attach, 0, 0, 0, "", payload), err
}

// Decode reads the payload of nodeop.Attach.
func (o *Origin) Decode(payload []byte) error { return json.Unmarshal(payload, o) }

// Open is the payload of nodeop.Open.
//
//wire:message unlisted,label=forwarded OPEN
type Open struct {
	Topic     uint64
	Partition uint32
}

// Encoded is the payload of a response as another node encoded it.
type Encoded []byte

// AppendTo appends the payload to dst.
func (e Encoded) AppendTo(dst []byte) []byte { return append(dst, e...) }

func appendRequest(dst []byte, op protocol.Opcode, flags uint16, correlation uint64, handle uint32, key string, payload []byte) []byte {
	var h protocol.Header
	h.PutRequest(op, flags, 0, correlation, handle, len(key), len(payload))
	return append(append(append(dst, h[:]...), key...), payload...)
}

// refusal decodes the error of a response; nil for success.
func refusal(status protocol.Code, payload []byte) error {
	if status == protocol.OK {
		return nil
	}
	e := new(protocol.Error)
	if err := e.Decode(status, payload); err != nil {
		return status
	}
	return e
}
