package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file serves TxnOffsetCommit. Unlike OffsetCommit it never acknowledges an offset that it drops, because the
// transaction's messages would commit without their input.

// errNotOwner makes every client abort its transaction and go on. Java's fails for good after REBALANCE_IN_PROGRESS.
var errNotOwner = refuse(kerr.IllegalGeneration, "the member's assignment has changed, or does not have the partition")

// txnOffsetCommit adds a group's offsets to a transaction, so that they are committed together with its messages.
func (c *conn) txnOffsetCommit(ctx context.Context, q *kmsg.TxnOffsetCommitRequest, r *kmsg.TxnOffsetCommitResponse) error {
	var all positions
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			all = append(all, newPosition(q.Group, t.Topic, p.Partition, p.Offset, p.Metadata))
		}
	}
	c.storeOffsets(ctx, q.Group, all, func(due positions) { all.fail(c.storeTxnOffsets(ctx, q, due.with(nil))) })
	for _, t := range q.Topics {
		out := kmsg.TxnOffsetCommitResponseTopic{Topic: t.Topic}
		for i, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.TxnOffsetCommitResponseTopicPartition{Partition: p.Partition,
				ErrorCode: c.transactionCode(q.TransactionalID, all[i].err, false)})
		}
		r.Topics, all = append(r.Topics, out), all[len(t.Partitions):]
	}
	return nil
}

// storeTxnOffsets stores all positions in the transaction, or returns an error, after which some may be stored. It
// first checks that the member named in the request still owns their partitions, in the way that suits its kind of
// group. A position beyond the end of its partition is left out, and gets protocol.OffsetOutOfRange as its own error.
func (c *conn) storeTxnOffsets(ctx context.Context, q *kmsg.TxnOffsetCommitRequest, all positions) error {
	id, producer := q.TransactionalID, txnProducer(q.ProducerID, q.ProducerEpoch)
	var err error
	switch {
	// In older versions, the transaction must already be open, so that a late request does not open one.
	case q.Version < offsetsAddVersion:
		err = c.checkClientWaits(func() error { return c.broker.checkOpen(ctx, id, producer) })
	// This request opens the transaction, and the client goes on to commit it. So it is opened even without an offset to
	// store.
	case len(all) == 0:
		err = c.broker.coordinate(ctx, protocol.OpTxnAdd, id, &txn.Add{Producer: producer}, nil)
	}
	// Newer clients know a code that makes them abort the transaction and go on.
	if errors.Is(err, protocol.TransactionState) && q.Version >= offsetsAbortableVersion {
		return refuse(kerr.TransactionAbortable, "%v", err)
	}
	if err != nil {
		return err
	}
	store := func(chunk positions) error {
		m := txn.Offsets{Producer: producer, Group: q.Group}
		for _, p := range chunk {
			m.Items = append(m.Items, txn.Offset{Partition: p.name().inTransaction(), Offset: p.Offset.Offset, OwnerEpoch: p.Epoch, Metadata: string(p.Metadata)})
		}
		return c.broker.coordinate(ctx, protocol.OpTxnOffsets, id, &m, nil)
	}
	// Find the owner epoch under which each offset is stored.
	switch {
	case c.withoutMember(q.Group, q.MemberID, q.Generation):
		// As in Kafka, only the transactional ID fences it. Clients before KIP-447 cannot name their member.
		err = c.refuseShareGroup(ctx, q.Group)
		for _, p := range all {
			p.Epoch = txn.AnyOwner
		}
	case isClassicID(q.MemberID):
		store = func(chunk positions) error { return c.storeAsClassicMember(ctx, q, chunk) }
	case isConsumerID(q.MemberID):
		err = c.setConsumerEpochs(ctx, q, all)
	default:
		err = c.setMemberEpochs(ctx, q, all)
	}
	// If a partition is named twice, its last offset counts.
	for _, chunk := range all.lastOfEach().chunks() {
		if err == nil {
			err = chunk.storeInRange(store)
		}
	}
	return c.explainOffsetsError(ctx, q, err)
}

// storeInRange stores the positions that are not beyond the end of their partitions, and sets the error of the others.
// The broker has one error for a whole request, so a refused request is halved until the positions at fault are found.
func (all positions) storeInRange(store func(positions) error) error {
	err := store(all)
	if !errors.Is(err, protocol.OffsetOutOfRange) {
		return err
	}
	if len(all) == 1 {
		all.fail(err)
		return nil
	}
	half := len(all) / 2
	if err := all[:half].storeInRange(store); err != nil {
		return err
	}
	return all[half:].storeInRange(store)
}

// storeAsClassicMember stores positions in the transaction through the group's coordinator, which checks the member's
// generation.
func (c *conn) storeAsClassicMember(ctx context.Context, q *kmsg.TxnOffsetCommitRequest, chunk positions) error {
	caller, err := callerOf(q.Group, q.MemberID, q.InstanceID, q.Generation)
	if err != nil {
		return err
	}
	request := kafkawire.GroupCall{Verb: kafkawire.Hold, Caller: caller,
		Transaction: &kafkawire.Transaction{ID: []byte(q.TransactionalID), ProducerID: uint64(q.ProducerID), Epoch: uint16(q.ProducerEpoch)}}
	for _, p := range chunk {
		request.Offsets = append(request.Offsets, p.Offset)
	}
	_, err = c.callGroup(ctx, q.Group, request)
	return err
}

// setConsumerEpochs gives each position of a TxnOffsetCommit the owner epoch under which a member of the consumer
// protocol reads its partition, so that the broker can refuse a former owner. If the request has an earlier member
// epoch, the member must have had all of the partitions since then.
func (c *conn) setConsumerEpochs(ctx context.Context, q *kmsg.TxnOffsetCommitRequest, all positions) error {
	m, err := c.consumerAt(ctx, q.Group, q.MemberID, q.Generation)
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.epochs.isCurrent(q.Generation) && slices.ContainsFunc(all, func(p *position) bool { return !m.epochs.covers(q.Generation, p.name()) }) {
		return errNotOwner
	}
	return all.setEpochs(m.reading, m.topics)
}

// setMemberEpochs gives each position of a TxnOffsetCommit the owner epoch under which the named member reads its
// partition, for a member that joined with JoinGroup and a standard assignor. The request's generation must match the
// member's current partitions.
//
// The request comes from a producer, which may use another gateway or user than the consumer. So a member that is
// unknown here is only looked up at the coordinator, and not added to this gateway.
func (c *conn) setMemberEpochs(ctx context.Context, q *kmsg.TxnOffsetCommitRequest, all positions) error {
	caller, err := callerOf(q.Group, q.MemberID, q.InstanceID, q.Generation)
	if err != nil {
		return err
	}
	if m := c.server.members.find(memberKey{c.user, q.Group, memberID(caller.Member)}); m != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		switch {
		case caller.Instance != "" && caller.Instance != m.instance:
			return kerr.FencedInstanceID
		case q.Generation != m.generation || m.generation == noGeneration:
			return errNotOwner
		}
		return all.setEpochs(m.reading, m.topics)
	}
	// This gateway does not know the member, so ask the coordinator what it owns.
	found, err := c.callGroup(ctx, q.Group, kafkawire.GroupCall{Verb: kafkawire.Find, Caller: caller})
	if err != nil {
		return err
	}
	if len(found.Members) != 1 {
		return kerr.UnknownMemberID
	}
	owned := grants{}
	for _, p := range found.Members[0].Owned {
		owned[partitionName{p.Topic, int32(p.Partition)}] = p.Epoch
	}
	if owned.generation() != q.Generation {
		return errNotOwner
	}
	return all.setEpochs(owned, found.Members[0].Topics)
}

// setEpochs gives the positions the epochs under which a member reads them. One in a topic that the member does not
// subscribe to has none, and is stored if no member has ever owned its partition.
func (all positions) setEpochs(reading grants, topics []string) error {
	for _, p := range all {
		epoch, reads := reading[p.name()]
		if epoch == noEpoch && (reads || slices.Contains(topics, p.Topic)) {
			return errNotOwner
		}
		p.Epoch = epoch
	}
	return nil
}

// chunks splits the positions so that each part fits one TXN_OFFSETS.
func (all positions) chunks() (list []positions) {
	const (
		itemBytes = 20                                                 // without its texts
		room      = protocol.MaxControlBody - 2*protocol.MaxGroup - 64 // beside the ID, the group and the fixed fields
	)
	first, size := 0, 0
	for i, p := range all {
		n := itemBytes + len(p.Topic) + len(p.Metadata)
		if i-first == txn.MaxItems || size+n > room {
			list, first, size = append(list, all[first:i]), i, 0
		}
		size += n
	}
	if first < len(all) {
		list = append(list, all[first:])
	}
	return list
}

// explainOffsetsError turns a failure of storeTxnOffsets into the Kafka error that names its cause. The broker has one
// code for a denial and one for fencing, while clients react differently depending on whether the producer, the member,
// the group or a topic is at fault. So further requests are made to find out which it is.
func (c *conn) explainOffsetsError(ctx context.Context, q *kmsg.TxnOffsetCommitRequest, err error) error {
	id := q.TransactionalID
	if errors.Is(err, kerr.RebalanceInProgress) || errors.Is(err, kerr.StaleMemberEpoch) || err == errNotOwner {
		// The coordinator hides the partitions that the user may not read, so a member seems to have lost them.
		err = cmp.Or(c.checkTopicRights(ctx, q), errNotOwner)
	}
	switch {
	case errors.Is(err, protocol.Denied):
		return cmp.Or(c.broker.checkWriter(ctx, id), c.checkGroupRight(ctx, q.Group), refuse(kerr.TopicAuthorizationFailed, "%v", err))
	case errors.Is(err, protocol.Fenced):
		// Either the producer has lost its transaction, or the member its partition.
		if lost := c.broker.checkOpen(ctx, id, txnProducer(q.ProducerID, q.ProducerEpoch)); lost != nil {
			return lost
		}
		// Without a member, the fencing only means that the partition's owner has changed during the request. The client
		// should retry.
		if c.withoutMember(q.Group, q.MemberID, q.Generation) {
			return kerr.NotCoordinator
		}
		return refuse(kerr.IllegalGeneration, "%v", err)
	case errors.Is(err, protocol.TooLarge), errors.Is(err, protocol.Quota):
		return refuse(kerr.InvalidCommitOffsetSize, "%v", err)
	}
	return err
}

// checkTopicRights returns protocol.Denied unless the user may send the offsets of all topics of the request.
func (c *conn) checkTopicRights(ctx context.Context, q *kmsg.TxnOffsetCommitRequest) error {
	for _, t := range q.Topics {
		// Without authentication nothing is denied, and an invalid name has no rights to check.
		if c.user == "" || checkTopic(t.Topic) != nil {
			continue
		}
		m := &txn.Offsets{Group: q.Group, Items: []txn.Offset{{Partition: txn.Partition{Topic: t.Topic}}}}
		err := c.broker.coordinate(ctx, protocol.OpPreflight, q.TransactionalID, rpc.PreflightOf(protocol.OpTxnOffsets, 0, m), nil)
		if err != nil {
			return err
		}
	}
	return nil
}
