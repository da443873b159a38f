package kafka

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// A native member is a Kafka consumer whose partitions the broker assigns. In a classic group, one of the clients
// assigns them instead (see classic.go). An owner epoch is a number that changes whenever a partition gets a new owner
// in a group. The broker fences (refuses) a commit that is sent under an old one.

// position is a group's offset in one partition, on its way to or from the broker.
type position struct {
	kafkawire.Offset
	err    error
	marked bool // the offset is not the client's, but the one that the group had (see mark)
}

// newPosition returns a position that a client commits.
func newPosition(group, topic string, partition int32, offset int64, metadata *string) *position {
	o := kafkawire.Offset{Topic: topic, Partition: uint32(partition), Offset: uint64(offset), Metadata: []byte(*cmp.Or(metadata, new("")))}
	return &position{Offset: o, err: cmp.Or(checkGroup(group), checkTopic(topic))}
}

func (p *position) name() partitionName { return partitionName{p.Topic, int32(p.Partition)} }

type positions []*position

// with returns the positions whose error matches err. with(nil) returns those that have not failed so far.
func (all positions) with(err error) positions {
	return slices.DeleteFunc(slices.Clone(all), func(p *position) bool { return !errors.Is(p.err, err) })
}

// fail sets err on every position that has no error yet, so that each keeps its first failure. A nil err changes
// nothing, which lets callers pass a result unchecked.
func (all positions) fail(err error) {
	for _, p := range all {
		p.err = cmp.Or(p.err, err)
	}
}

func (all positions) partitions() (list []int32) {
	for _, p := range all {
		list = append(list, int32(p.Partition))
	}
	return list
}

// lastOfEach leaves out the positions whose partition is named again.
func (all positions) lastOfEach() positions {
	last := map[partitionName]*position{}
	for _, p := range all {
		last[p.name()] = p
	}
	return slices.DeleteFunc(slices.Clone(all), func(p *position) bool { return last[p.name()] != p })
}

// eachTopic calls f concurrently with the positions of each topic.
func (all positions) eachTopic(f func(topic string, list positions)) {
	byTopic := map[string]positions{}
	for _, p := range all {
		byTopic[p.Topic] = append(byTopic[p.Topic], p)
	}
	topics := slices.Collect(maps.Keys(byTopic))
	native.InParallel(len(topics), 1, func(i int) { f(topics[i], byTopic[topics[i]]) })
}

// offsetCommit stores a group's offsets. How they are checked and stored depends on who commits: a client outside the
// group, or a member of one of the three kinds.
func (c *conn) offsetCommit(ctx context.Context, q *kmsg.OffsetCommitRequest, r *kmsg.OffsetCommitResponse) error {
	var all positions
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			all = append(all, newPosition(q.Group, t.Topic, p.Partition, p.Offset, p.Metadata))
		}
	}
	// due has the positions that remain to be stored. It shares them with all, from which the response is built.
	c.storeOffsets(ctx, q.Group, all, func(due positions) {
		switch {
		case c.withoutMember(q.Group, q.MemberID, q.Generation):
			due.fail(c.refuseShareGroup(ctx, q.Group))
			c.commitWithoutMember(ctx, q.Group, due)
		case isConsumerID(q.MemberID):
			c.commitAsConsumer(ctx, q, due)
		case isClassicID(q.MemberID):
			c.commitAsClassicMember(ctx, q, due)
		default:
			c.commitAsMember(ctx, q, due)
		}
	})
	// A partition that is at its limit of groups gets Kafka's error for a commit that is too large.
	for _, p := range all.with(protocol.Quota) {
		p.err = refuse(kerr.InvalidCommitOffsetSize, "%s/%d has no room for another group: %v", p.Topic, p.Partition, p.err)
		c.warn("refused a commit of a Kafka group", "group", q.Group, p.err)
	}
	for _, t := range q.Topics {
		out := kmsg.OffsetCommitResponseTopic{Topic: t.Topic}
		for i, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.OffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: groupCode(all[i].err)})
		}
		r.Topics, all = append(r.Topics, out), all[len(t.Partitions):]
	}
	return nil
}

// withoutMember reports whether a commit comes from outside the group: from an operator, or from a client that chooses
// its partitions itself. Such a commit has a negative generation and names no member that has joined.
func (c *conn) withoutMember(group, member string, generation int32) bool {
	// With the consumer protocol, a client has an ID even if it never joins.
	unjoined := isConsumerID(member) && c.server.members.find(c.consumerKey(group, member)) == nil
	return generation < 0 && (member == "" || unjoined)
}

// commitAsClassicMember commits for a member of a classic group, in which a client assigns the partitions. The
// coordinator checks the member and its generation. A fenced commit is reported as NOT_COORDINATOR, after which the
// client repeats it.
func (c *conn) commitAsClassicMember(ctx context.Context, q *kmsg.OffsetCommitRequest, all positions) {
	caller, err := callerOf(q.Group, q.MemberID, q.InstanceID, q.Generation)
	all.fail(err)
	c.callOffsets(ctx, q.Group, kafkawire.GroupCall{Verb: kafkawire.Commit, Caller: caller}, all)
	for _, p := range all.with(protocol.Fenced) { // the partition is still being taken from a native member
		p.err = kerr.NotCoordinator
	}
}

// impossibleEpoch makes the broker check a commit's rights and partition, and then fence it.
const impossibleEpoch = math.MaxUint32

// commitAsMember commits under the epochs at which the client began to read, so that the broker refuses a former owner.
//
// Kafka lets a member of the current generation commit any partition, and clients rely on that for a message that they
// finish after a rebalance. Refusing such a commit ends a kafka-go reader, and storing it could move the new owner's
// offset back or past its work. So it is acknowledged and dropped.
func (c *conn) commitAsMember(ctx context.Context, q *kmsg.OffsetCommitRequest, all positions) {
	m, err := c.memberOf(ctx, q.Group, q.MemberID, q.InstanceID, q.Generation)
	if err != nil {
		all.fail(err)
		return
	}
	// foreign collects the positions to acknowledge and drop. They are sent under impossibleEpoch, so that the broker
	// checks the user's rights and then fences them.
	var foreign positions
	m.locked(func() {
		for _, p := range all.with(nil) {
			epoch, reads := m.reading[p.name()]
			_, subscribed := slices.BinarySearch(m.topics, p.Topic)
			// joining says that the member owns the partition, but the client has not been told its assignment yet.
			joining := m.offered == nil && m.owned[p.name()] != noEpoch
			switch {
			case q.Generation != m.generation || m.generation == noGeneration, epoch == noEpoch && (reads || joining):
				// The client's assignment is out of date, or the epoch under which it reads is unknown.
				p.err = kerr.RebalanceInProgress
			case reads:
				p.Epoch = epoch
			// The client has kept partitions that this gateway does not know of. The partition may return to the client,
			// which must learn that its commit failed.
			case subscribed && m.readsUnknown:
				p.err = kerr.RebalanceInProgress
			case subscribed:
				p.Epoch, foreign = impossibleEpoch, append(foreign, p)
			// The member does not subscribe to the topic. The offset is sent without an epoch, so it is stored if no member
			// has ever owned the partition, and otherwise refused.
			default:
			}
		}
	})
	c.commitUnderEpochs(ctx, q.Group, all, foreign)
	for _, p := range all.with(protocol.Fenced) {
		p.err = kerr.RebalanceInProgress
	}
	if len(all.with(kerr.RebalanceInProgress)) > 0 {
		// Some clients forget their member ID after this error; see removeAbandoned.
		c.refusedCommitter = m.key
	}
}

// commitUnderEpochs commits the positions of a member whose partitions the broker assigns, each under the owner epoch
// that the caller has set. They go directly to their partitions unless one has metadata, which only the coordinator
// stores. foreign are the positions in partitions that the client no longer reads: the broker fences them, and the
// client is told that they succeeded (see commitAsMember).
func (c *conn) commitUnderEpochs(ctx context.Context, group string, all, foreign positions) {
	if slices.ContainsFunc(all, func(p *position) bool { return len(p.Metadata) > 0 }) {
		c.commitAtCoordinator(ctx, group, all)
	} else {
		c.broker.commit(ctx, group, all)
	}
	for _, p := range foreign.with(protocol.Fenced) {
		p.err = nil
	}
}

// commitWithoutMember commits for a client that assigns partitions itself, or for an operator. That is allowed only
// while the group has no members.
//
// A partition that has had an owner fences a commit without that owner's epoch. The epoch is then read, the group is
// checked to be empty, and the commit is repeated. In this order, a member that joins meanwhile fences the commit
// again.
func (c *conn) commitWithoutMember(ctx context.Context, group string, all positions) {
	if c.broker.leaders.server.suspension.Recent(time.Now()) { // it may be meant for an earlier topic of the same name
		all.fail(kerr.CoordinatorLoadInProgress)
		return
	}
	for range 4 {
		c.commitAtCoordinator(ctx, group, all)
		if all = all.with(protocol.Fenced); len(all) == 0 {
			return
		}
		all.eachTopic(func(topic string, list positions) {
			now, err := c.broker.committed(ctx, group, topic, list.partitions())
			for _, p := range list {
				stored := now[int32(p.Partition)]
				p.Epoch, p.err = stored.Epoch, err
				if err == nil && p.wouldMove(stored.Committed) {
					p.err = kerr.NotCoordinator // the client tries again, and the new offset is kept
				}
			}
		})
		all.fail(c.broker.checkEmpty(ctx, group, kerr.UnknownMemberID))
	}
	// The owner keeps changing. This code makes the client try again.
	all.fail(kerr.NotCoordinator)
}

// commitAtCoordinator commits positions through the group's coordinator, which also stores their metadata and refuses
// the commit while a classic group is running.
func (c *conn) commitAtCoordinator(ctx context.Context, group string, all positions) {
	c.callOffsets(ctx, group, kafkawire.GroupCall{Verb: kafkawire.Commit}, all)
}

// callOffsets asks a group's coordinator to commit or to read the positions that have no error yet, as request.Verb
// says. It splits them over as many calls as needed, and stores each error, and each offset that was read, in its
// position.
func (c *conn) callOffsets(ctx context.Context, group string, request kafkawire.GroupCall, all positions) {
	for chunk := range slices.Chunk(all.with(nil), kafkawire.MaxOffsets) {
		request.Offsets = nil
		for _, p := range chunk {
			request.Offsets = append(request.Offsets, p.Offset)
		}
		reply, err := c.callGroup(ctx, group, request)
		if err != nil {
			chunk.fail(err)
			continue
		}
		for i, result := range reply.Offsets {
			switch p := chunk[i]; {
			case result.Code == protocol.Denied:
				p.err = kerr.TopicAuthorizationFailed
			case result.Code == protocol.TooLarge:
				p.err = kerr.OffsetMetadataTooLarge
			case result.Code != protocol.OK:
				p.err = &protocol.Error{Code: result.Code}
			case request.Verb == kafkawire.Offsets:
				p.setStored(result.Offset, result.Metadata)
			}
		}
	}
}

// commit sends the positions that have no error to their partitions, and notes the results.
func (b *broker) commit(ctx context.Context, group string, all positions) {
	all.with(nil).eachTopic(func(topic string, list positions) {
		for chunk := range slices.Chunk(list, protocol.MaxSettleItems) {
			request := protocol.Commit{Group: group}
			for _, p := range chunk {
				request.Items = append(request.Items, protocol.GroupStart{Partition: p.Partition, Epoch: p.Epoch, Committed: p.Offset.Offset})
			}
			var reply protocol.SettleReply
			err := b.ask(ctx, protocol.OpCommit, 0, topic, &request, &reply)
			chunk.fail(b.blameTopic(ctx, err, protocol.OpGroupHeartbeat, group))
			for _, item := range reply.Refused {
				chunk[item.Item].err = &protocol.Error{Code: item.Status, Detail: item.Detail}
			}
		}
	})
}
