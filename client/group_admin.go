package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/client/internal/group"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Groups lists the groups that have members or committed offsets, by name. An error is yielded last.
func (c *Client) Groups(ctx context.Context) iter.Seq2[protocol.GroupSummary, error] {
	name := func(g protocol.GroupSummary) string { return g.Name }
	return listAfter(protocol.OpGroupList, "", name, func(after string) ([]protocol.GroupSummary, bool, error) {
		var page protocol.GroupListReply
		err := c.link.Ask(ctx, protocol.OpGroupList, "", &protocol.TopicList{After: after}, &page)
		return page.Items, page.More, err
	})
}

// GroupsIncomplete reports whether Groups and DescribeGroup may now omit groups or topics, because a partition's leader
// does not answer. It asks once.
func (c *Client) GroupsIncomplete(ctx context.Context) (bool, error) {
	cn, err := c.link.Conn(ctx)
	if err != nil {
		return false, err
	}
	k, ask := wire.NewCall(), protocol.TopicList{After: string(utf8.MaxRune), Limit: 1} // the broker would search for a visible group
	k.Flags = protocol.GroupsComplete
	if _, _, err = cn.Start(k, protocol.OpGroupList, 0, "", ask.AppendTo(nil)).Wait(ctx); errors.Is(err, protocol.NoQuorum) {
		return true, nil
	}
	return false, err
}

// DescribeGroup returns a group's members, and its committed offset and lag in each partition. An unused
// group has neither. An invalid name is BadName.
func (c *Client) DescribeGroup(ctx context.Context, name string) (protocol.GroupInfo, error) {
	if err := protocol.ValidGroup(name); err != nil {
		return protocol.GroupInfo{}, err
	}
	var info protocol.GroupInfo
	ask := protocol.GroupDescribe{}
	// The pages list the members first and then the partitions. Each request names the last item received, and a page
	// that does not advance is an error, so that the loop ends.
	for first, more := true, true; more; first = false {
		var page protocol.GroupInfo
		err := c.link.Ask(ctx, protocol.OpGroupDescribe, name, &ask, &page)
		if err == nil && page.More && len(page.Members)+len(page.Partitions) == 0 {
			err = pagingStuck(protocol.OpGroupDescribe)
		}
		if err != nil {
			return protocol.GroupInfo{}, err
		}
		for i := range page.Members {
			if page.Members[i].Member <= ask.Member {
				return protocol.GroupInfo{}, pagingStuck(protocol.OpGroupDescribe)
			}
			ask.Member = page.Members[i].Member
		}
		if n := len(page.Partitions); n > 0 {
			last := &page.Partitions[n-1]
			if last.Topic < ask.Topic || last.Topic == ask.Topic && last.Partition < ask.Partition {
				return protocol.GroupInfo{}, pagingStuck(protocol.OpGroupDescribe)
			}
			// All members have been listed. NoStop tells the broker to continue with partitions only.
			ask.Member, ask.Topic, ask.Partition = protocol.NoStop, last.Topic, last.Partition+1
		}
		more = page.More
		if first {
			info = page
			continue
		}
		info.Members = append(info.Members, page.Members...)
		info.Partitions = append(info.Partitions, page.Partitions...)
	}
	info.More = false
	return info, nil
}

// SeekGroup sets a group's offsets in partitions of a topic, even while it runs: owners lose the
// partitions and get them back at the new offsets. It returns the old and new offsets. With preview,
// nothing changes.
//
// Errors: protocol.OffsetOutOfRange, protocol.UnknownTopic or protocol.UnknownPartition, in which case
// nothing changed; protocol.UnknownOutcome if the connection ended before the response.
func (c *Client) SeekGroup(ctx context.Context, name, topic string, to []protocol.OffsetsItem, preview bool) ([]protocol.SeekItem, error) {
	if err := checkGroup(name, topic); err != nil {
		return nil, err
	}
	announcer := func(partition uint32) *group.Member {
		return c.findMember(func(m *group.Member, _ *Group) bool { return m.Announces(name, topic, partition) })
	}
	inAssigned := slices.ContainsFunc(to, func(it protocol.OffsetsItem) bool { return announcer(it.Partition) != nil })
	if preview || !inAssigned {
		return c.seekGroup(ctx, name, topic, to, preview)
	}
	// A seek takes the partition away, so one in the hook Assigned would cause the next call of that hook, for ever.
	// The member has read nothing yet, so its own commit has the same effect.
	moves, err := c.seekGroup(ctx, name, topic, to, true)
	if err != nil {
		return nil, err
	}
	var others []protocol.OffsetsItem
	for _, it := range moves {
		moved := false
		if m := announcer(it.Partition); m != nil {
			if moved, err = m.StartAt(ctx, topic, it.Partition, it.After); err != nil {
				return nil, err
			}
		}
		if !moved {
			others = append(others, protocol.OffsetsItem{Partition: it.Partition, Position: protocol.At(it.After)})
		}
	}
	if len(others) > 0 {
		if _, err := c.seekGroup(ctx, name, topic, others, false); err != nil {
			return nil, err
		}
	}
	return moves, nil
}

// seekGroup sends SEEK.
func (c *Client) seekGroup(
	ctx context.Context, name, topic string, to []protocol.OffsetsItem, preview bool,
) ([]protocol.SeekItem, error) {
	m := protocol.Seek{Group: name, Items: to}
	if preview {
		m.Flags = protocol.SeekPreview
	}
	var answer protocol.SeekReply
	err := c.askTopic(ctx, protocol.OpSeek, topic, &m, &answer)
	return answer.Items, err
}

// DeleteGroup durably deletes a group's committed offsets in all topics, and returns the number of
// partitions that had one. If the name is used again, the group starts fresh and its former members are
// fenced.
//
// Errors: protocol.Exists while it has members; protocol.UnknownOutcome if the connection ended before the
// response, after which it is safe to retry.
func (c *Client) DeleteGroup(ctx context.Context, name string) (partitions int, err error) {
	if err := protocol.ValidGroup(name); err != nil {
		return 0, err
	}
	var answer protocol.GroupDeleted
	err = c.link.Ask(ctx, protocol.OpGroupDelete, name, nil, &answer)
	return int(answer.Partitions), err
}

// Committed returns a group's committed offsets in the given partitions of a topic, in the given order, or
// in all of them if none is given. protocol.NoStop means that there is no commit.
//
// Errors: protocol.UnknownTopic, protocol.UnknownPartition.
func (c *Client) Committed(ctx context.Context, name, topic string, partitions ...uint32) ([]protocol.GroupStart, error) {
	if err := checkGroup(name, topic); err != nil {
		return nil, err
	}
	m := protocol.Committed{Group: name, Partitions: partitions}
	var answer protocol.CommittedReply
	err := c.askTopic(ctx, protocol.OpCommitted, topic, &m, &answer)
	return answer.Items, err
}

// CommitGroup commits offsets, keyed by partition, for a group that never had members in those partitions.
// It is for programs that use Read and store their position in the broker. Partitions are committed
// independently, and are as durable as the topic when it returns.
//
// Errors: the *CommitError of the first refused partition, which matches ErrFenced if the group has or had
// members (use SeekGroup) or protocol.OffsetOutOfRange past the end; protocol.UnknownTopic;
// protocol.UnknownOutcome if the connection ended or a leader failed before the response, after which it is
// safe to retry unless another program commits for the same group. A commit with an unknown outcome can
// still take effect after later ones.
func (c *Client) CommitGroup(ctx context.Context, name, topic string, positions map[uint32]uint64) error {
	if err := checkGroup(name, topic); err != nil {
		return err
	}
	items := make([]protocol.GroupStart, 0, len(positions))
	for p, offset := range positions {
		items = append(items, protocol.GroupStart{Partition: p, Committed: offset})
	}
	for len(items) > 0 {
		m := protocol.Commit{Group: name, Items: items[:min(len(items), protocol.MaxSettleItems)]}
		var answer protocol.SettleReply
		if err := c.askTopic(ctx, protocol.OpCommit, topic, &m, &answer); err != nil {
			return err
		}
		for _, k := range answer.Refused {
			if int(k.Item) >= len(m.Items) {
				return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("COMMIT of %d items: the response names item %d", len(m.Items), k.Item)}
			}
			it := m.Items[k.Item]
			err := error(k.Err())
			if k.Status == protocol.Fenced {
				err = fmt.Errorf("%w (%w)", ErrFenced, err)
			}
			return &CommitError{Topic: topic, Partition: it.Partition, Offset: it.Committed, Err: err}
		}
		items = items[len(m.Items):]
	}
	return nil
}
