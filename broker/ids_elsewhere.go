package broker

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/ids"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// This file looks for message IDs in all partitions of a topic that has gained some. Package ids has the rules.

// findIDsTimeout bounds the search for the IDs of one publish. The other requests of its connection wait meanwhile.
const findIDsTimeout = 3 * time.Second

// idSearch asks a node about the partitions that it leads. The ids.Query follows it.
type idSearch struct {
	Asker      uint32
	Partitions []uint32 // that have not answered yet
}

// idSearchReply is the answer of the partitions that one node leads.
type idSearchReply struct {
	ids.Answer
	Unasked []uint32 `json:",omitempty"` // those of the search that other nodes lead
}

// AwaitPartitions brings this node's metadata up to date if the topic has fewer than n partitions in it.
func (t topicHooks) AwaitPartitions(n uint32) error {
	if n <= t.PartitionCount() {
		return nil
	}
	return t.broker.catalog.sync(context.Background())
}

// FindIDs asks every partition of the topic, with one call to each node that leads any.
func (t topicHooks) FindIDs(asker uint32, q ids.Query) (ids.Answer, error) {
	ctx, cancel := context.WithTimeout(context.Background(), findIDsTimeout)
	defer cancel()
	partitions := t.Settings().Partitions
	var unasked []uint32
	for n := range uint32(partitions) {
		unasked = append(unasked, n)
	}
	var all ids.Answer
	// The asking partition comes first, since this node leads it.
	for next := asker; ; next = unasked[0] {
		request := leaderRequest{Op: opFindIDs, Partitions: partitions, IDs: idSearch{asker, unasked}, frames: q}
		// While a partition has no leader, each publish would otherwise hold up its connection for the whole timeout.
		request.once = t.idsUnanswered.Load()
		reply, err := t.broker.catalog.call(ctx, t.Topic, next, &request)
		if err != nil {
			t.idsUnanswered.Store(true)
			return all, t.cannotFindIDs(err)
		}
		all.Add(reply.IDs.Answer)
		unasked = reply.IDs.Unasked
		if len(unasked) == 0 {
			t.idsUnanswered.Store(false)
			return all, nil
		}
	}
}

// cannotFindIDs returns the refusal of a publish for which another partition gave no answer. Clients retry it, and
// do not take that partition's error for one of their own.
func (t *Topic) cannotFindIDs(cause error) error {
	return &protocol.Error{Code: protocol.NoQuorum,
		Detail: fmt.Sprintf("topic %s has gained partitions, and one that may remember these message IDs does not answer: %s", t.name, code.Of(cause).Detail),
		Hint:   "nothing was stored; restore that partition, or accept duplicates by setting id_window=0"}
}

// findIDs answers a search for partition n, and for the others that this node serves.
func (t *Topic) findIDs(ctx context.Context, n uint32, r *leaderRequest) (reply idSearchReply, err error) {
	// Once this node knows of the growth, its publishes claim their IDs.
	if err := (topicHooks{t}).AwaitPartitions(uint32(r.Partitions)); err != nil {
		return reply, err
	}
	search, q := r.IDs, ids.Query(r.frames)
	var served []*Partition
	parts := t.Partitions()
	for _, number := range search.Partitions {
		isServed := int(number) < len(parts) && parts[number].PartLog().Unavailable() == nil
		if isServed || number == n {
			served = append(served, parts[number])
		} else {
			reply.Unasked = append(reply.Unasked, number)
		}
	}
	var unconfirmed []*Partition
	for _, p := range served {
		isAsker := p.number == search.Asker
		answer, confirmed, err := p.FindIDs(q, isAsker)
		if err != nil {
			return reply, err
		}
		reply.Add(answer)
		if !confirmed {
			unconfirmed = append(unconfirmed, p)
		}
	}
	errs := concurrent.Errors(unconfirmed, len(unconfirmed), func(p *Partition) error {
		found := slices.ContainsFunc(reply.Originals, func(o ids.Original) bool { return o.Partition == p.number })
		return p.ConfirmIDs(ctx, found)
	})
	return reply, cmp.Or(errs...)
}
