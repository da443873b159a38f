package kafka

import (
	"context"
	"encoding/json"
	"errors"
	"io"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// mayRequest checks the user's right to a request about a topic or group, without sending that request.
func (b *broker) mayRequest(ctx context.Context, op protocol.Opcode, name string) error {
	return b.ask(ctx, protocol.OpPreflight, 0, name, rpc.PreflightOf(op, 0, nil), nil)
}

// mayJoin checks the right to read a group.
func (b *broker) mayJoin(ctx context.Context, group string) error {
	return b.mayRequest(ctx, protocol.OpGroupHeartbeat, group)
}

// blameTopic finds out whether a denied request lacked the right on its group or on its topic, for which Kafka has
// different codes. groupOnly is a request that needs only the same right on the group. If the user may send that, the
// error becomes TOPIC_AUTHORIZATION_FAILED. Other errors are returned unchanged.
func (b *broker) blameTopic(ctx context.Context, err error, groupOnly protocol.Opcode, group string) error {
	if !errors.Is(err, protocol.Denied) {
		return err
	}
	if asked := b.mayRequest(ctx, groupOnly, group); asked != nil {
		// The user lacks the right on the group too, or the check itself has failed.
		return asked
	}
	return refuse(kerr.TopicAuthorizationFailed, "%v", err)
}

// opcodeOf returns the request that carries a verb: GROUP_INSPECT, which needs the right to describe the group, or
// GROUP_CALL. Either read or describe is enough to see a group's offsets, so for that verb it depends on the user's
// rights.
func (b *broker) opcodeOf(ctx context.Context, group string, verb kafkawire.Verb) (protocol.Opcode, error) {
	if verb.Inspects() {
		return protocol.OpGroupInspect, nil
	}
	if verb != kafkawire.Offsets {
		return protocol.OpGroupCall, nil
	}
	rights, err := b.rights(ctx, access.ResourceGroup, group)
	if rights.Has(protocol.RightRead) {
		return protocol.OpGroupCall, err
	}
	return protocol.OpGroupInspect, err
}

// callGroup sends a request to a group's coordinator as JSON, in parts, and collects the parts of the reply. An outcome
// other than OK and Pending is also returned as an error. Only a handler's own goroutine may call it, because the
// broker holds the parts of one call for each connection.
func (c *conn) callGroup(ctx context.Context, group string, q kafkawire.GroupCall) (r kafkawire.GroupReply, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	op, err := c.broker.opcodeOf(ctx, group, q.Verb)
	if err != nil {
		return r, err
	}
	request, err := json.Marshal(q)
	if err != nil {
		return r, err
	}
	// Send the parts of the request. The answer to the last one is the first part of the reply.
	var part txn.Part
	for next := range txn.Parts(request) {
		if err := c.broker.ask(ctx, op, 0, group, next, &part); err != nil {
			return r, err
		}
	}
	// Reserve three times the reply's size: for the reply, its decoded form, and the response to the client.
	if err := c.request.reserve(ctx, 3*int(part.Total)); err != nil {
		return r, err
	}
	// Fetch the remaining parts of the reply.
	encoded := append(make([]byte, 0, part.Total), part.Data...)
	for !part.Last() {
		if len(part.Data) == 0 {
			return r, io.ErrNoProgress
		}
		if err := c.broker.ask(ctx, op, 0, group, &txn.Part{Position: uint32(len(encoded))}, &part); err != nil {
			return r, err
		}
		encoded = append(encoded, part.Data...)
	}
	if err := json.Unmarshal(encoded, &r); err != nil {
		return r, err
	}
	switch {
	case r.Outcome == kafkawire.Pending:
		// The caller will ask again, perhaps many times, so the reservations must not add up.
		c.request.unreserve(3 * len(encoded))
	case r.Outcome == kafkawire.OK && len(r.Offsets) != len(q.Offsets):
		return r, refuse(kerr.UnknownServerError, "the broker answered for %d of %d offsets", len(r.Offsets), len(q.Offsets))
	}
	return r, outcomeError(r.Outcome)
}

// The refusals of a classic member by a group whose partitions the broker assigns.
var (
	errNativeGroup  = refuse(kerr.InconsistentGroupProtocol, "the group has Go members, or members with a standard assignor")
	errNativeAbsent = refuse(kerr.CoordinatorLoadInProgress, "the sessions of members with a standard assignor have not ended")
)

// outcomeError converts the outcome in a reply of a group's coordinator to a Kafka error. Pending is no error: the
// caller asks again.
func outcomeError(o kafkawire.Outcome) error {
	switch o {
	case kafkawire.OK, kafkawire.Pending:
		return nil
	case kafkawire.Rebalancing:
		return kerr.RebalanceInProgress
	case kafkawire.UnknownMember:
		return kerr.UnknownMemberID
	case kafkawire.OldGeneration:
		return kerr.IllegalGeneration
	case kafkawire.FencedInstance:
		return kerr.FencedInstanceID
	case kafkawire.Inconsistent:
		return kerr.InconsistentGroupProtocol
	case kafkawire.Full:
		return kerr.GroupMaxSizeReached
	case kafkawire.Native:
		return errNativeGroup
	case kafkawire.NativeAbsent:
		return errNativeAbsent
	}
	return refuse(kerr.UnknownServerError, "the broker answered %q", o)
}
