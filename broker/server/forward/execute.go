package forward

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// Execution is a client's authorized request, for another node to execute.
type Execution struct {
	User   string          `json:"user,omitempty"` // whose rights filter the reply
	Host   netip.Addr      `json:"host,omitzero"`  // for rules with a host; invalid = unknown
	Opcode protocol.Opcode `json:"opcode"`
	Flags  uint16          `json:"flags,omitempty"`
	Key    []byte          `json:"key"`
	Args   []byte          `json:"args"`
	Scope  string          `json:"scope,omitempty"` // a binding.Scope

	Attempt binding.Attempt `json:"attempt,omitzero"`

	// The node answers NOT_LEADER unless the key names the topic with this id and it leads these partitions of it.
	Topic      uint64   `json:"topic,omitempty"`
	Partitions []uint32 `json:"partitions,omitempty"`
	// Coordinator demands the metadata leader instead.
	Coordinator bool `json:"coordinator,omitempty"`

	// Principal is User with the other names of its certificate.
	Principal string `json:"principal,omitempty"`
}

// Decode reads the request of nodeop.Execute.
func (e *Execution) Decode(request []byte) error { return json.Unmarshal(request, e) }

// Result is the reply to an Execution.
type Result struct {
	Payload Encoded
	Items   int // for the response's header
}

// Encode returns the reply of nodeop.Execute.
func (r Result) Encode() []byte { return binary.BigEndian.AppendUint32(r.Payload, uint32(r.Items)) }

// execute has one node execute a request, and returns its reply, whose last four bytes are the count of items. If the
// call is interrupted and the request changes something, the error becomes UNKNOWN_OUTCOME, because the node may have
// made the change.
func (r *Router) execute(ctx context.Context, node uint64, e Execution) (Result, error) {
	request, err := json.Marshal(e)
	if err != nil {
		return Result{}, err
	}
	reply, err := r.cluster.Call(ctx, node, nodeop.Execute, request)
	if rpc.IsInterrupted(err) && rpc.HasEffect(e.Opcode, e.Flags, e.Args) {
		err = rpc.UnknownOutcome(err)
	}
	if err != nil {
		return Result{}, err
	}
	n := len(reply) - 4
	if n < 0 {
		return Result{}, errMalformed
	}
	return Result{reply[:n], int(binary.BigEndian.Uint32(reply[n:]))}, nil
}

var errMalformed = errors.New("forward: malformed reply of another node")

// EachLeader groups partitions by leader and calls f for all leaders concurrently. It returns the first error, or that
// of a partition without a leader; f is called for the other partitions in either case.
func EachLeader(c Cluster, t Topic, partitions []uint32, f func(node uint64, partitions []uint32) error) error {
	led := make(map[uint64][]uint32)
	for _, n := range partitions {
		node := c.Leader(t.ID, n)
		led[node] = append(led[node], n)
	}
	leaderless := led[0]
	delete(led, 0)
	err := Concurrently(slices.Sorted(maps.Keys(led)), func(node uint64) error { return f(node, led[node]) })
	if err == nil && len(leaderless) > 0 {
		return Leaderless(t, leaderless[0])
	}
	return err
}

// maxConcurrent bounds the goroutines of one Concurrently.
const maxConcurrent = 32

// Concurrently calls f for each element and returns the error of the first element that failed.
func Concurrently[T any](list []T, f func(T) error) error {
	if len(list) == 1 {
		return f(list[0])
	}
	return cmp.Or(concurrent.Errors(list, maxConcurrent, f)...)
}

// All returns the numbers of the topic's partitions.
func (t Topic) All() []uint32 {
	list := make([]uint32, t.Partitions)
	for i := range list {
		list[i] = uint32(i)
	}
	return list
}
