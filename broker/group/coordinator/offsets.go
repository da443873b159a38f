package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/group/classic"
	"github.com/millrace-mq/millrace/broker/group/sharegroup"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// inGeneration calls store if the caller may commit. A classic member owns no epoch that a partition could check, so the
// coordinator checks its generation, and holds back the next one until store has returned.
func (s *Groups) inGeneration(ctx context.Context, name string, caller kafkawire.Caller, store func(context.Context, admission) ([]kafkawire.Offset, error)) (kafkawire.GroupReply, error) {
	var a admission
	r, err := s.poll(ctx, name, func(g *coordinator, now int64) kafkawire.GroupReply {
		a = admission{g, g.classic.Group}
		return kafkawire.GroupReply{Outcome: a.machine.BeginCommit(now, caller)}
	})
	if err != nil || r.Outcome != kafkawire.OK {
		return r, err
	}
	// The end of the client's connection does not stop a commit that was sent, so it must not end the wait either.
	ctx, cancel := context.WithTimeout(s.life, 2*callTimeout)
	defer cancel()
	r.Offsets, err = store(ctx, a)
	if a.holder.lock() {
		a.machine.EndCommit()
		a.holder.unlock()
	}
	return r, err
}

// admission names the coordinator that holds back a group's next generation for a commit.
type admission struct {
	holder  *coordinator
	machine *classic.Group
}

// confirmAdmission is called after a classic member's offsets were stored. It returns an error if another coordinator
// may have begun a new generation since the commit was admitted: this node no longer coordinates, or the group's state
// was discarded or reloaded.
func (s *Groups) confirmAdmission(ctx context.Context, a admission) error {
	if err := s.confirmCoordinator(ctx); err != nil {
		return err
	}
	if !s.coordinates() || !a.holder.lock() {
		return errNotCoordinator
	}
	defer a.holder.unlock()
	if a.holder.classic.Group != a.machine {
		return errNotCoordinator
	}
	return nil
}

// commit stores the offsets of a Kafka client's commit with their metadata, if the caller belongs to the group's
// current generation. A caller with a member id is a classic member, which has no owner epoch, so it commits under the
// epoch of a partition that nobody owns. Refusals with FENCED are counted in the metrics.
func (s *Groups) commit(ctx context.Context, name string, q *kafkawire.GroupCall, allow func(string) error) (kafkawire.GroupReply, error) {
	r, err := s.inGeneration(ctx, name, q.Caller, func(ctx context.Context, _ admission) ([]kafkawire.Offset, error) {
		return s.eachOffset(ctx, call{Verb: verbCommit, Name: []byte(name), Unowned: q.Member != 0}, q.Offsets, allow), nil
	})
	for _, o := range r.Offsets {
		if m := s.broker.Meters(); m != nil && o.Code == protocol.Fenced {
			m.CommitsFenced.Add(1)
		}
	}
	return r, err
}

// holdOffsets is TXN_OFFSETS for a classic member: it stores offsets that take effect when the transaction commits. It stores
// all of them, or returns an error.
func (s *Groups) holdOffsets(ctx context.Context, name string, q *kafkawire.GroupCall, allow func(string) error) (kafkawire.GroupReply, error) {
	t := q.Transaction
	if t == nil || len(q.Offsets) > txn.MaxItems {
		return kafkawire.GroupReply{}, &protocol.Error{Code: protocol.BadRequest,
			Detail: fmt.Sprintf("the verb %s needs a transaction, and takes at most %d offsets", q.Verb, txn.MaxItems)}
	}
	if err := sharegroup.Require(ctx, q, protocol.RightWrite, access.ResourceTransaction, string(t.ID)); err != nil {
		return kafkawire.GroupReply{}, err
	}
	m := txn.Offsets{Producer: txn.Producer{ID: t.ProducerID, Epoch: t.Epoch}, Group: name}
	for _, o := range q.Offsets {
		if err := cmp.Or(protocol.ValidClientTopic(o.Topic), allow(o.Topic)); err != nil {
			return kafkawire.GroupReply{}, err
		}
		if n := len(o.Metadata); n > kafkawire.MaxMetadata { // it could not be encoded for the partition's leader
			return kafkawire.GroupReply{}, &protocol.Error{Code: protocol.TooLarge, Detail: "metadata of a commit", Actual: uint64(n),
				Limit: kafkawire.MaxMetadata, Setting: "commit_metadata"}
		}
		m.Items = append(m.Items, txn.Offset{Partition: txn.Partition{Topic: o.Topic, Number: o.Partition}, Offset: o.Offset,
			OwnerEpoch: txn.NoOwner, Metadata: string(o.Metadata)})
	}
	return s.inGeneration(ctx, name, q.Caller, func(ctx context.Context, a admission) ([]kafkawire.Offset, error) {
		if err := s.broker.HoldOffsets(ctx, string(t.ID), &m); err != nil {
			return nil, err
		}
		// A successor may have read the group's offsets before these arrived. The transaction must not commit then.
		return make([]kafkawire.Offset, len(m.Items)), s.confirmAdmission(ctx, a)
	})
}

// eachOffset commits or reads offsets of a group, as c says, and returns one result for each, in their order. The
// topics are handled concurrently. A failure, including a topic that allow refuses, appears only in the results that it
// concerns, as Kafka's clients expect. If a partition is named twice, the last entry counts.
func (s *Groups) eachOffset(ctx context.Context, c call, offsets []kafkawire.Offset, allow func(string) error) []kafkawire.Offset {
	asked, results := map[string]offsetTable{}, map[string]offsetTable{}
	for _, o := range offsets {
		if asked[o.Topic] == nil {
			asked[o.Topic], results[o.Topic] = offsetTable{}, offsetTable{}
		}
		asked[o.Topic][o.Partition] = o
	}
	topics, denied := slices.Sorted(maps.Keys(asked)), map[string]error{}
	for _, topic := range topics {
		denied[topic] = allow(topic)
	}
	_ = forward.Concurrently(topics, func(topic string) error {
		err := denied[topic]
		if err == nil {
			err = s.askTopic(ctx, c, topic, asked[topic], results[topic])
		}
		for n := range asked[topic] {
			if _, answered := results[topic][n]; !answered {
				results[topic][n] = failed(err)
			}
		}
		return nil
	}) // the callback puts each error in the results, and returns none
	list := make([]kafkawire.Offset, len(offsets))
	for i, o := range offsets {
		list[i] = results[o.Topic][o.Partition]
	}
	return list
}

// offsetTable holds offsets of one topic by partition.
type offsetTable map[uint32]kafkawire.Offset

func (t offsetTable) list(partitions []uint32) (list []kafkawire.Offset) {
	for _, n := range partitions {
		list = append(list, t[n])
	}
	return list
}

// failed returns the result for an offset whose request failed with err.
func failed(err error) kafkawire.Offset {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return kafkawire.Offset{Code: protocol.Timeout}
	}
	return kafkawire.Offset{Code: code.Of(err).Code}
}

// askTopic runs c for the asked partitions of one topic, locally or at their leaders, and fills in results. Its error
// applies to the partitions that have no result.
func (s *Groups) askTopic(ctx context.Context, c call, topic string, asked, results offsetTable) error {
	t, err := s.broker.Topic(topic)
	if err != nil {
		return err
	}
	var numbers []uint32
	var parts []*broker.Partition
	for _, n := range slices.Sorted(maps.Keys(asked)) {
		p, err := t.Partition(n)
		// In a cluster the partition need not be served here, because its leader is asked.
		if err != nil && (s.leaders == nil || errors.Is(err, code.ErrUnknownPartition)) {
			results[n] = failed(err)
		} else {
			numbers, parts = append(numbers, n), append(parts, p)
		}
	}
	// take stores one node's reply, which has a result for each partition number in led, in the same order.
	take := func(led []uint32, r *reply) {
		for i, o := range r.Offsets {
			results[led[i]] = o
		}
	}
	if s.leaders == nil || len(numbers) == 0 {
		c.Offsets = asked.list(numbers)
		r, err := serveOffsets(ctx, &c, parts)
		take(numbers, &r)
		return err
	}
	attempt := func() error {
		return s.leaders.each(ctx, t, numbers, c, func(c *call) { c.Offsets = asked.list(c.Partitions) }, take)
	}
	// A commit is not retried while a partition has no leader, because waiting would delay the member's heartbeats, which
	// use the same connection. A read of offsets is retried.
	if c.Verb == verbCommit {
		return attempt()
	}
	return forward.Policy(s.leaders.cluster).Retry(ctx, leadercall.ReadOnly, attempt)
}

// serveOffsets serves verbCommit and verbOffsets in partitions of this node, with one result for each partition. It
// starts all commits before it waits for any, so that they can share a flush.
func serveOffsets(ctx context.Context, c *call, parts []*broker.Partition) (reply, error) {
	if len(c.Offsets) != len(parts) {
		return reply{}, protocol.BadRequest
	}
	name, results := string(c.Name), make([]kafkawire.Offset, len(parts))
	if c.Verb == verbOffsets {
		for i, p := range parts {
			// With Stable, the client wants no offset that an open transaction may still change.
			if err := p.Groups().CheckStable(name); err != nil && c.Stable {
				results[i] = failed(err)
				continue
			}
			at, metadata := p.Groups().CommittedWithMetadata(name)
			results[i] = kafkawire.Offset{Offset: at, Metadata: []byte(metadata)}
		}
		return reply{Offsets: results}, nil
	}
	// Opening an idle log waits for the disk, so all of them are opened concurrently first.
	var idle partition.IdleLogs
	for _, p := range parts {
		idle.Add(p.Core)
	}
	idle.Open()
	done := make(commitResults, len(parts))
	for i, o := range c.Offsets {
		// A classic member has no owner epoch, so it commits under the epoch of a partition that nobody owns.
		if owner := parts[i].Groups().State(name).Owner; c.Unowned && owner.Member == 0 {
			o.Epoch = owner.Epoch
		}
		parts[i].Groups().StartCommitWithMetadata(protocol.GroupOffset{Group: name, Offset: o.Offset, Epoch: o.Epoch}, string(o.Metadata), done, i)
	}
	for range parts {
		select {
		case r := <-done:
			if r.err != nil {
				results[r.item] = failed(r.err)
			}
		case <-ctx.Done():
			return reply{}, protocol.UnknownOutcome
		}
	}
	return reply{Offsets: results}, nil
}

type commitResult struct {
	item int
	err  error
}

// commitResults has room for the result of each item.
type commitResults chan commitResult

// Committed implements commits.Committer.
func (c commitResults) Committed(item int, err error) { c <- commitResult{item, err} }
