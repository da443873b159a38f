package service

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
)

var _ = serve(protocol.OpGroupList, func(c *call, m *protocol.TopicList) (Reply, error) {
	list := c.Groups.ListComplete
	if c.flags&protocol.GroupsComplete == 0 {
		list = func(m *protocol.TopicList) (protocol.GroupListReply, error) { return c.Groups.List(m), nil }
	}
	reply, err := list(m)
	for err == nil && len(reply.Items) > 0 {
		m.After = reply.Items[len(reply.Items)-1].Name
		reply.Items = slices.DeleteFunc(reply.Items, func(g protocol.GroupSummary) bool {
			return !c.may(protocol.RightDescribe, access.ResourceGroup, g.Name)
		})
		if len(reply.Items) > 0 || !reply.More {
			break
		}
		reply, err = list(m) // an empty page would look like the last one
	}
	if err != nil {
		return nil, err
	}
	for i := range reply.Items {
		c.conceal(&reply.Items[i], nil)
	}
	return Counted{&reply, len(reply.Items)}, nil
})

// conceal takes the topics that the user is denied describing out of the totals of a group and its members.
func (c *call) conceal(line *protocol.GroupSummary, members []protocol.GroupMember) {
	if c.gate != nil {
		c.Groups.Conceal(line, members, func(topic string) bool { return c.denied(protocol.RightDescribe, topic) })
	}
}

var _ = serve(protocol.OpGroupDescribe, func(c *call, m *protocol.GroupDescribe) (Reply, error) {
	if c.flags&protocol.GroupsRestore != 0 {
		if err := c.Groups.Restore(c.key); err != nil {
			return nil, err
		}
	}
	describe := c.Groups.Describe
	if c.flags&protocol.GroupsComplete != 0 {
		describe = c.Groups.DescribeComplete
	}
	info, err := describe(c.key, m, c.visible(access.ResourceTopic))
	if err != nil {
		return nil, err
	}
	c.conceal(&info.Summary, info.Members)
	return Counted{&info, len(info.Members) + len(info.Partitions)}, nil
})

var _ = serveKey(protocol.OpGroupDelete, func(c *call) (Reply, error) {
	if err := c.mayDeleteGroup(c.key); err != nil {
		return nil, err
	}
	if err := c.checkGroup(c.key, ""); err != nil {
		return nil, err
	}
	n, err := c.Groups.Delete(c.ctx, c.key)
	return c.groupDeleted(n, err)
})

var _ = serve(protocol.OpOffsetDelete, func(c *call, m *protocol.Committed) (Reply, error) {
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	if err := c.checkGroup(m.Group, c.key); err != nil {
		return nil, err
	}
	n, err := c.Groups.DeleteOffsets(c.ctx, t, m.Group, m.Partitions)
	return c.groupDeleted(n, err)
})

// groupDeleted returns the response to a deletion of a group's offsets, which has succeeded in that many partitions. If
// it failed after some of them, a retriable error becomes UNKNOWN_OUTCOME, because such an error would tell the client
// that nothing has changed.
func (c *call) groupDeleted(partitions int, err error) (Reply, error) {
	switch {
	case err == nil:
		return &protocol.GroupDeleted{Partitions: uint32(partitions)}, nil
	case partitions > 0 && code.Of(err).Retriable():
		return nil, rpc.UnknownOutcome(err)
	}
	return nil, Interrupted(c.ctx, err)
}

// mayDeleteGroup refuses to delete a group that has positions in a topic which the user may not read.
// The refusal does not name the topic.
func (c *call) mayDeleteGroup(group string) error {
	if c.gate == nil {
		return nil
	}
	info, err := c.Groups.DescribeComplete(group, &protocol.GroupDescribe{Member: math.MaxUint64, Limit: 1},
		func(topic string) bool { return !c.may(protocol.RightRead, access.ResourceTopic, topic) })
	if err != nil || len(info.Partitions) == 0 {
		return err
	}
	e := &protocol.Error{Code: protocol.Denied, Detail: fmt.Sprintf("group %q has positions in a topic that user %s may not read", group, c.gate.User()),
		Hint: "nothing was deleted; a user who may read all of its topics can delete it"}
	c.gate.Audit(guard.AuditDenied, "GROUP_DELETE", "topic "+info.Partitions[0].Topic, e.Detail)
	return e
}

var _ = serve(protocol.OpCommitted, func(c *call, m *protocol.Committed) (Reply, error) {
	if err := protocol.ValidGroup(m.Group); err != nil {
		return nil, err
	}
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	if len(m.Partitions) == 0 {
		for _, p := range t.Partitions() {
			m.Partitions = append(m.Partitions, p.Number())
		}
	}
	var reply protocol.CommittedReply
	for _, n := range m.Partitions {
		p, err := t.Partition(n)
		if err == nil && c.flags&txn.CommittedStable != 0 {
			err = p.Groups().CheckStable(m.Group)
		}
		if err != nil {
			return nil, err
		}
		s := p.Groups().State(m.Group)
		reply.Items = append(reply.Items, protocol.GroupStart{Partition: n, Epoch: s.Owner.Epoch, Committed: s.Committed})
	}
	return Counted{&reply, len(reply.Items)}, nil
})

var _ = serve(protocol.OpSeek, func(c *call, m *protocol.Seek) (Reply, error) {
	if unknown := m.Flags &^ protocol.SeekPreview; unknown != 0 {
		return nil, UnknownFlags(unknown, "SEEK's arguments")
	}
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	if len(m.Items) == 0 {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "SEEK without a partition"}
	}
	if err := c.limitSeek(t, m); err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	items, err := c.Groups.Seek(c.ctx, t, m.Group, m.Items, m.Flags&protocol.SeekPreview != 0)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return Counted{&protocol.SeekReply{Items: items}, len(items)}, nil
})

var _ = serve(protocol.OpGroupDeadLetter, func(c *call, m *protocol.GroupDeadLetter) (Reply, error) {
	letter := protocol.GroupLetter{Offset: m.Offset, Attempts: m.Attempts, AgeMillis: m.AgeMillis, Error: m.Error}
	return storeGroupLetters(c, &protocol.GroupDeadLetters{
		Partition: m.Partition, Group: m.Group, Epoch: m.Epoch, Holder: m.Holder, Items: []protocol.GroupLetter{letter},
	})
})

var _ = serve(protocol.OpGroupDeadLetters, storeGroupLetters)

// storeGroupLetters needs no right on the dead-letter topic. As for a queue, the broker writes the letters itself.
func storeGroupLetters(c *call, m *protocol.GroupDeadLetters) (Reply, error) {
	p, err := c.ownedPartition(m.Partition, m.Group, m.Epoch)
	if err != nil {
		return nil, err
	}
	valid := len(m.Items) > 0
	for i := 1; i < len(m.Items); i++ {
		valid = valid && m.Items[i-1].Offset < m.Items[i].Offset
	}
	if !valid {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "GROUP_DEAD_LETTERS needs offsets in ascending order"}
	}
	return nil, Interrupted(c.ctx, p.StoreGroupLetters(c.ctx, m))
}

// resumeTimeout ends a GROUP_RESUME before its client gives up, so that a partition without a leader is named.
const resumeTimeout = 5 * time.Second

// GROUP_RESUME needs no right on the dead-letter topic either. It reveals only offsets that the group has given up.
var _ = serve(protocol.OpGroupResume, func(c *call, m *protocol.GroupResume) (Reply, error) {
	p, err := c.ownedPartition(m.Partition, m.Group, m.Epoch)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(c.ctx, resumeTimeout)
	defer cancel()
	reply, err := p.ResumeGroup(ctx, m)
	return reply, Interrupted(ctx, err)
})

// ownedPartition returns the partition of a request that only its owner in a group may make.
func (c *call) ownedPartition(n uint32, group string, epoch uint32) (*broker.Partition, error) {
	if err := protocol.ValidGroup(group); err != nil {
		return nil, err
	}
	if epoch == 0 {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: c.opcode.String() + " without an owner epoch"}
	}
	return c.partition(n)
}
