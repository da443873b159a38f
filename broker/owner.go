package broker

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// GroupNames lists, sorted, the groups that have committed or had members. In a cluster it covers the partitions that
// this node leads.
func (b *Broker) GroupNames() []string { return b.rt.Offsets.Groups() }

// TopicsOfGroup returns the names of the topics in which the group has committed or owned a partition, among the
// partitions that this node serves.
func (b *Broker) TopicsOfGroup(group string) (names []string) {
	for _, id := range b.rt.Offsets.TopicsOf(group) {
		if t := b.topics.withID(id); t != nil && t.Knows(group) {
			names = append(names, t.name)
		}
	}
	return names
}

// spent returns the highest owner epoch that any group has used in the topic, which is closed. A group member commits
// under such an epoch. A later topic of the same name starts above it, so that old members cannot commit there. If a
// partition could not be read, a safety margin is added.
func (t *Topic) spent() uint32 {
	spent := t.epochs
	for _, p := range t.Partitions() {
		spent = max(spent, p.Groups().Spent())
		if p.Log() == nil {
			spent = max(spent, catalog.SpentUnread(t.epochs))
		}
	}
	return spent
}

// ForgetGroup deletes the positions of a group without members in some partitions, and returns in how many it had
// one. It skips unavailable partitions, and reports them as an error if the group was found in others.
//
// Durability: durable when it returns nil. Errors: protocol.Exists while a member owns a partition; those of the log.
// After an error some partitions may have deleted the group, and the call can be repeated.
func (t *Topic) ForgetGroup(ctx context.Context, group string, in []*Partition) (partitions int, err error) {
	var unread error
	for _, p := range in {
		if err := p.PartLog().Unavailable(); err != nil {
			if !errors.Is(err, protocol.NotLeader) { // otherwise its leader is asked
				unread = errors.Join(unread, err)
			}
			continue
		}
		index, err := p.Groups().Forget(group)
		if err == nil && index != 0 {
			partitions++
			err = p.PartLog().WaitDurable(ctx, index)
		}
		if err != nil {
			return partitions, err
		}
	}
	// Unavailable partitions are reported only if the group was found elsewhere in the topic. Otherwise one of them
	// would fail the deletion of every group.
	if partitions == 0 {
		unread = nil
	}
	return partitions, unread
}

// SeekGroup moves a group's positions and fences the current owners of those partitions. It resolves all positions
// before it changes any; with preview it changes none. The caller must notify the group's coordinator, also after an
// error.
//
// Durability: durable when it returns nil. Errors: ErrUnknownPartition, those of Resolve and of the log. After an
// error some partitions may have moved, and the call can be repeated.
func (t *Topic) SeekGroup(ctx context.Context, group string, items []protocol.OffsetsItem, preview bool) ([]protocol.SeekItem, error) {
	if err := protocol.ValidGroup(group); err != nil {
		return nil, err
	}
	// Resolve all positions.
	parts := make([]*Partition, len(items))
	moved := make([]protocol.SeekItem, len(items))
	for i, it := range items {
		p, err := t.Partition(it.Partition)
		if err != nil {
			return nil, err
		}
		after, err := p.Reader().Stream().Resolve(it.Position)
		if err != nil {
			return nil, err
		}
		parts[i], moved[i] = p, protocol.SeekItem{Partition: it.Partition, Before: p.Groups().State(group).Committed, After: after}
	}
	if preview {
		return moved, nil
	}
	// Append a record to each partition, and then wait until all are durable.
	indexes := make([]uint64, len(items))
	for i, p := range parts {
		index, before, err := p.Groups().Reposition(&protocol.OwnerRecord{Group: group}, &moved[i].After)
		// The partitions before this one have already moved, so the outcome as a whole is unknown.
		if err != nil && i > 0 {
			err = rpc.UnknownOutcome(err)
		}
		if err != nil {
			return nil, err
		}
		indexes[i], moved[i].Before = index, before.Committed
	}
	for i, p := range parts {
		if err := p.PartLog().WaitDurable(ctx, indexes[i]); err != nil {
			return nil, err
		}
	}
	return moved, nil
}
