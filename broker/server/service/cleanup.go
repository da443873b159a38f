package service

import (
	"cmp"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// partitions returns one partition of the request's topic, or all for protocol.AllPartitions. In the second case an
// offline partition is not an error.
func (c *call) partitions(number uint32) ([]*broker.Partition, error) {
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	if number == protocol.AllPartitions {
		return t.Partitions(), nil
	}
	p, err := t.Partition(number)
	return []*broker.Partition{p}, err
}

// TOPIC_COMPACT starts compactions, and answers at once.
var _ = serve(protocol.OpTopicCompact, func(c *call, m *protocol.TopicCompact) (Reply, error) {
	parts, err := c.partitions(m.Partition)
	if err != nil {
		return nil, err
	}
	reply := &protocol.CleanupReply{}
	for _, p := range parts {
		it := p.Compaction().Cleanup()
		if c.flags&protocol.CleanupPreview == 0 {
			err = p.Compaction().Soon()
			if e := code.Of(err); e != nil && e.Setting == "cleanup" {
				return nil, err // the topic is not compacted
			}
			it.Status = protocol.OK // replaces the status of the previous compaction
			if err != nil {
				it.Status = code.Of(err).Code
			} else if it.State == protocol.CleanupIdle {
				it.State = protocol.CleanupQueued
			}
		}
		reply.Items = append(reply.Items, it)
	}
	return Counted{reply, len(reply.Items)}, nil
})

var _ = serve(protocol.OpCompactionExplain, func(c *call, m *settingrules.CompactionInquiry) (Reply, error) {
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	e, err := p.Compaction().Explain(m.Sealed)
	holder := access.ResourceGroup
	if e.Holder == settingrules.HeldByTransaction {
		holder = access.ResourceTransaction
	}
	if !c.may(protocol.RightDescribe, holder, e.Name) {
		e.Name = ""
	}
	return &e, err
})

var _ = serve(protocol.OpRemovalPreview, func(c *call, m *settingrules.RemovalQuery) (Reply, error) {
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	removal, err := p.Retention().PreviewChange(m.Settings)
	return &removal, err
})

var _ = serve(protocol.OpLossPreview, func(c *call, m *settingrules.LossQuery) (Reply, error) {
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	groups, err := c.Monitor.GroupsOf(c.ctx, p.Topic())
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	var losses settingrules.Losses
	if len(m.Settings) == 0 {
		losses, err = p.Retention().LossesByTrim(m.Before, groups)
	} else {
		losses, err = p.Retention().LossesByChange(m.Settings, groups)
	}
	return &settingrules.Losses{Queues: c.shownLosses(losses.Queues), Groups: c.shownLosses(losses.Groups)}, err
})

// shownLosses shortens a list for a reply, and leaves out the names that the user may not describe.
func (c *call) shownLosses(list []settingrules.Loss) []settingrules.Loss {
	for i := range list {
		if !c.may(protocol.RightDescribe, access.ResourceGroup, list[i].Name) {
			list[i].Name = ""
		}
	}
	return settingrules.FoldLosses(list, settingrules.MaxLosses)
}

// TOPIC_TRIM removes the segments before a position. With several partitions, a failure is reported in its item.
var _ = serve(protocol.OpTopicTrim, func(c *call, m *protocol.TopicTrim) (Reply, error) {
	preview, exact := c.flags&protocol.CleanupPreview != 0, c.flags&protocol.CleanupExact != 0
	if exact && (preview || m.To.Kind != protocol.PositionOffset) { // only an offset is safe to repeat
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "an exact trim needs an offset, and has no preview"}
	}
	parts, err := c.partitions(m.Partition)
	if err != nil {
		return nil, err
	}
	reply := &protocol.CleanupReply{}
	for _, p := range parts {
		it, err := c.trim(p, m.To, preview, exact)
		if err != nil && len(parts) == 1 {
			return nil, err
		}
		if err != nil {
			it = protocol.CleanupItem{Partition: p.Number(), Status: code.Of(err).Code, Start: p.PartLog().Start()}
		}
		reply.Items = append(reply.Items, it)
	}
	return Counted{reply, len(reply.Items)}, nil
})

// trim removes the messages before a position from one partition. The request's scope, if any, keeps the messages that
// were published after the request was issued. A preview changes nothing. With exact, messages before the position are
// hidden even if their segment stays.
func (c *call) trim(p *broker.Partition, to protocol.Position, preview, exact bool) (it protocol.CleanupItem, err error) {
	end, err := binding.From(c.ctx).End(p.Number())
	if err != nil {
		return it, cmp.Or(p.PartLog().Unavailable(), err)
	}
	mode := retention.ModeOf(preview)
	if exact {
		mode = retention.Hide
	}
	return p.Retention().Trim(to, end, mode)
}
