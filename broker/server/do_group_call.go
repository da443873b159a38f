package server

import (
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/group/sharegroup"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// maxGroupPartsBytes bounds the groupParts of all connections.
const maxGroupPartsBytes = 256 << 20

// groupParts holds a group request or reply that spans several frames. A connection has one call and one join at a time.
// It is owned by the reader.
type groupParts struct {
	// A part continues only a call with the same opcode and group, because those decided the right.
	opcode         protocol.Opcode
	group          string
	request, reply []byte

	joining   memberKey
	join      protocol.GroupJoin // its topics and held partitions so far
	joinBytes int

	charged int    // to Server.groupPartsBytes
	user    string // for whom
}

// errPartMissing is retriable, because the earlier parts may have gone to the previous coordinator.
var errPartMissing = &protocol.Error{Code: protocol.NotLeader, Detail: "this node lacks the earlier parts of the request", Hint: "send all parts again"}

// chargeGroupParts counts the parts that the connection holds against its user's share of maxGroupPartsBytes. If they
// exceed it, it drops them and returns THROTTLED.
func (c *conn) chargeGroupParts() error {
	p := &c.groupParts
	growth := len(p.request) + len(p.reply) + p.joinBytes - p.charged
	// The user is remembered, so that the refund goes to the same share as the charge.
	if p.user == "" && p.charged == 0 {
		p.user = c.user()
	}
	p.charged += growth
	c.server.groupPartsBytes.Add(p.user, growth)
	if growth > 0 && c.server.groupPartsBytes.Room(p.user, maxGroupPartsBytes) < 0 {
		c.dropGroupParts()
		return &protocol.Error{Code: protocol.Throttled, Detail: "too many large group requests are in progress", Setting: "group_requests"}
	}
	return nil
}

// dropGroupParts discards the parts of unfinished group requests, and refunds their memory.
func (c *conn) dropGroupParts() {
	c.server.groupPartsBytes.Add(c.groupParts.user, -c.groupParts.charged)
	c.groupParts = groupParts{}
}

// allowTopic checks the user's right on a topic that a group request names or would show. Inspecting needs the right to
// describe. Anything else needs the right to read, except that a member may join with any topic that it may be
// assigned.
func (c *conn) allowTopic(op protocol.Opcode, topic string) error {
	switch {
	case c.gate == nil:
	case op == protocol.OpGroupJoin && c.gate.View().MayBeAssigned(topic):
	case op == protocol.OpGroupInspect:
		if !c.gate.View().Allows(access.ResourceTopic, topic, protocol.RightDescribe) {
			return protocol.Denied // the topic is left out, which needs no audit record
		}
	case !c.gate.View().Allows(access.ResourceTopic, topic, protocol.RightRead):
		return c.gate.Denied(op.String(), protocol.RightRead, access.ResourceTopic, topic)
	}
	return nil
}

// doGroupCall serves one frame of GROUP_CALL or GROUP_INSPECT, whose requests and replies may be too large for a single
// frame. The parts that stay buffered on the connection are charged to the user's share of memory, and are dropped
// after an error.
func doGroupCall(c *conn, r *request) (message, error) {
	var part txn.Part
	if err := part.Decode(r.args); err != nil {
		return nil, err
	}
	reply, err := c.continueCall(r, &part)
	if err != nil {
		c.dropGroupParts()
		return nil, err
	}
	return reply, c.chargeGroupParts()
}

// continueCall handles one part of a group call, whose request and reply may each exceed a frame. It collects the parts
// of the request, and executes it after the last one. The client then fetches the rest of a long reply with parts whose
// Total is 0.
func (c *conn) continueCall(r *request, part *txn.Part) (*txn.Part, error) {
	p := &c.groupParts
	// A first part begins a new call, and discards what is left of the previous one.
	if part.Position == 0 {
		p.opcode, p.group, p.request, p.reply = r.opcode, string(r.key), nil, nil
	}
	switch {
	case part.Total > kafkawire.MaxRequest:
		return nil, &protocol.Error{Code: protocol.TooLarge, Detail: r.opcode.String(), Actual: uint64(part.Total), Limit: kafkawire.MaxRequest, Setting: "group_call"}
	case p.opcode != r.opcode || p.group != string(r.key):
		return nil, errPartMissing
	// The client asks for a further part of the reply.
	case part.Total == 0 && int64(part.Position) < int64(len(p.reply)):
		return p.replyFrom(int(part.Position)), nil
	case int64(part.Position) != int64(len(p.request)):
		return nil, errPartMissing
	case len(p.request)+len(part.Data) > int(part.Total):
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "the parts of " + r.opcode.String() + " exceed their total"}
	}
	p.request = append(p.request, part.Data...)
	if !part.Last() {
		return &txn.Part{}, nil
	}
	ctx, done := c.waitContext(r)
	defer done()
	ctx = sharegroup.WithGate(ctx, c.gate)
	op := r.opcode
	reply, err := c.server.groups.Call(ctx, op, c.user(), p.group, p.request, func(topic string) error { return c.allowTopic(op, topic) })
	if err != nil {
		return nil, service.Interrupted(ctx, err)
	}
	p.request, p.reply = nil, reply
	return p.replyFrom(0), nil
}

// replyFrom returns the part of the stored reply that starts at byte at, and frees the reply after its last part.
func (p *groupParts) replyFrom(at int) *txn.Part {
	part := &txn.Part{Total: uint32(len(p.reply)), Position: uint32(at), Data: p.reply[at:min(at+protocol.MaxControlBody, len(p.reply))]}
	if part.Last() {
		p.reply = nil
	}
	return part
}

// continueJoin handles one part of a GROUP_JOIN whose topics do not fit in one frame. It adds the topics and held
// partitions of the earlier parts to m. If more parts follow, m is kept on the connection and charged to the user's
// share of memory. After the last part, m is the complete request.
func (c *conn) continueJoin(r *request, key memberKey, m *protocol.GroupJoin) error {
	p := &c.groupParts
	size := len(r.args)
	if m.Flags&protocol.GroupContinues != 0 {
		if p.joining != key {
			return errPartMissing
		}
		m.Topics, m.Held = append(p.join.Topics, m.Topics...), append(p.join.Held, m.Held...)
		size += p.joinBytes
		// A part with GroupReturns was not checked for the right to create its topics, so the flag then applies to the
		// whole join.
		m.Flags |= p.join.Flags & protocol.GroupReturns
	}
	if len(m.Topics) > protocol.MaxGroupTopicsInParts || len(m.Held) > group.MaxPartitions || size > kafkawire.MaxRequest {
		c.dropGroupParts()
		return &protocol.Error{Code: protocol.TooLarge, Detail: "topics or held partitions of a member", Actual: uint64(len(m.Topics)), Limit: protocol.MaxGroupTopicsInParts, Setting: "member_topics"}
	}
	if m.Flags&protocol.GroupMore != 0 {
		p.joining, p.join, p.joinBytes = key, *m, size
		return c.chargeGroupParts()
	}
	// This was the last part. Check all topics again, because a right may have been revoked since their part was
	// authorized.
	for _, topic := range m.Topics {
		if err := c.allowTopic(r.opcode, topic); err != nil {
			return err
		}
	}
	p.joining, p.join, p.joinBytes = memberKey{}, protocol.GroupJoin{}, 0
	return c.chargeGroupParts()
}
