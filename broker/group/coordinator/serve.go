package coordinator

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

var errNotLed = &protocol.Error{Code: protocol.NotLeader, Detail: "the node does not lead the partition"}

// serve runs at a partition leader, and answers a call from the node that coordinates the groups. verbGroups and
// verbTopics concern all partitions of this node, and the others those that c names. Where a stale answer could do
// harm, it confirms that this node is still the leader, because a former one may lack newer commits.
func (l *leaders) serve(ctx context.Context, c *call, _ []byte) (r reply, err error) {
	switch c.Verb {
	case verbGroups:
		r.Names = l.broker.Runtime().Offsets.GroupsAfter(c.Group, protocol.MaxGroupItems+1)
		return r, nil
	case verbTopics:
		r.Names = l.broker.TopicsOfGroup(c.Group)
		return r, nil
	}
	t, parts, err := l.led(c)
	if err != nil {
		return r, err
	}
	switch c.Verb {
	// These two verbs need only the states, which are collected after the switch.
	case verbStates, verbLags:
	case verbOwn:
		r.Codes, err = appendOwners(ctx, c, parts)
	case verbCommit, verbOffsets:
		r, err = serveOffsets(ctx, c, parts)
		refused := slices.ContainsFunc(r.Offsets, func(o kafkawire.Offset) bool { return o.Code != protocol.OK })
		// Fetched offsets and refusals are answered from memory, which is stale if this node no longer leads.
		if err == nil && (refused || c.Verb == verbOffsets) {
			err = confirm(ctx, parts)
		}
		return r, err
	case verbSeek:
		if err = confirm(ctx, parts); err == nil {
			r.Moved, err = t.SeekGroup(ctx, c.Group, c.Items, c.Preview)
		}
		return r, err
	case verbForget, verbClear:
		if r.Forgotten, err = forgetIdle(ctx, t, parts, c.Group, c.MinIdle); err == nil {
			err = confirm(ctx, parts)
		}
		// Some offsets were removed, but the error says that the call had no effect. The count does not travel with an
		// error, so the outcome is reported as unknown.
		if r.Forgotten > 0 && leadercall.NotSent(err) {
			err = rpc.UnknownOutcome(err)
		}
		return r, err
	default:
		err = &protocol.Error{Code: protocol.Unsupported, Detail: "group call " + string(c.Verb)}
	}
	for _, p := range parts {
		s := stateOf(p, c.Group)
		if c.Verb == verbLags {
			s.Lag = lagOf(p, s.Committed, c.Started)
		}
		// If the partition has gone from this node meanwhile, its state was discarded while it was read.
		if err == nil && p.PartLog().Gone() != nil {
			err = errNotLed
		}
		r.States = append(r.States, s)
	}
	// The leadership is confirmed after the states are read, because memory also has the commits that are not replicated
	// yet.
	if err == nil && c.Verb == verbStates {
		err = confirm(ctx, parts)
	}
	return r, err
}

// led returns the topic and the partitions of a call.
//
// Errors: NOT_LEADER unless this node leads them all.
func (l *leaders) led(c *call) (*broker.Topic, []*broker.Partition, error) {
	t, err := l.broker.Topic(c.Topic)
	if err != nil || t.ID() != c.ID {
		return nil, nil, errNotLed
	}
	parts := make([]*broker.Partition, len(c.Partitions))
	for i, n := range c.Partitions {
		if parts[i], err = t.Partition(n); err != nil {
			return nil, nil, errNotLed
		}
	}
	return t, parts, nil
}

// confirm returns when everything written to the partitions is committed and this node is still their leader.
func confirm(ctx context.Context, parts []*broker.Partition) error {
	return forward.Concurrently(parts, func(p *broker.Partition) error {
		if p.PartLog().Barrier(ctx) != nil {
			return errNotLed
		}
		return nil
	})
}

// appendOwners appends a call's OWNER records, one to each partition, and waits until they are committed. It returns a
// code for each record. A partition that does not know the group refuses an epoch that a deleted topic or group has
// used, because members from that time could otherwise commit again.
func appendOwners(ctx context.Context, c *call, parts []*broker.Partition) ([]protocol.Code, error) {
	if len(c.Owners) != len(parts) {
		return nil, protocol.BadRequest
	}
	codes := make([]protocol.Code, len(parts))
	var written []*broker.Partition
	for i, o := range c.Owners {
		if s := stateOf(parts[i], c.Group); s.Epoch == 0 && o.Epoch <= s.Spent { // a deleted topic or group used that epoch
			codes[i] = protocol.Fenced
			continue
		}
		_, err := own(parts[i], &protocol.OwnerRecord{Group: c.Group, Member: o.Member, Epoch: o.Epoch, Instance: string(o.Instance)}, o.Late)
		if err != nil {
			codes[i] = code.Of(err).Code
		} else {
			written = append(written, parts[i])
		}
	}
	return codes, confirm(ctx, written)
}
