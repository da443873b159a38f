package broker

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/ids"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// This file looks for message IDs in the partitions of a topic that has gained some. Package ids has the rules.

// The other requests of a connection wait for its searches. So while a partition does not answer, most searches fail at
// once, and the others soon.
const (
	idSearchTimeout      = 3 * time.Second // outlasts an election
	idSearchPause        = 2 * time.Second // after a failure
	idSearchRetryTimeout = time.Second     // after that pause
)

// failedCall is a call that other nodes did not answer.
type failedCall struct {
	at  int64 // by Broker.Steady
	err error
}

// isRecent reports whether there is a failure, and it is too early to try again.
func (f *failedCall) isRecent(now int64) bool {
	return f != nil && time.Duration(now-f.at) < idSearchPause
}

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

// CatchUp implements partition.Topic. Just after a failure it fails at once, so that the partitions of a connection do not
// wait one after another while the metadata has no quorum.
func (t topicHooks) CatchUp(ctx context.Context) error {
	if failed := t.broker.failedCatchUp.Load(); failed.isRecent(t.broker.Steady()) {
		return failed.err
	}
	err := t.broker.catalog.sync(ctx)
	if err != nil {
		t.broker.failedCatchUp.Store(&failedCall{t.broker.Steady(), err})
	}
	return err
}

// confirmPartitionCounts lets the partitions that this node has begun to lead learn how many their topics have. Otherwise
// their first message with an ID would do that, and be refused if the metadata has lost its quorum by then.
func (b *Broker) confirmPartitionCounts(ctx context.Context, topics []*Topic) {
	if !b.catalog.replicated() {
		return
	}
	var waiting []*Partition
	for _, t := range topics {
		for _, p := range t.Partitions() {
			if p.PartLog().Unavailable() == nil && !p.KnowsPartitionCount() {
				waiting = append(waiting, p)
			}
		}
	}
	if len(waiting) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, partition.CatchUpPatience)
	defer cancel()
	if err := b.catalog.sync(ctx); err != nil {
		return // the next round tries again
	}
	for _, p := range waiting {
		p.ConfirmPartitionCount()
	}
}

// AskForIDs implements partition.Topic, with one call to each node that leads any of the partitions.
func (t topicHooks) AskForIDs(asker uint32, among int, q ids.Query) (ids.Answer, error) {
	timeout := idSearchTimeout
	failed := t.failedSearch.Load()
	if failed.isRecent(t.broker.Steady()) {
		return ids.Answer{}, failed.err
	}
	if failed != nil {
		timeout = idSearchRetryTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	partitions := t.Settings().Partitions
	var unasked []uint32
	for n := range uint32(among) {
		unasked = append(unasked, n)
	}
	if int(asker) >= among {
		unasked = append(unasked, asker)
	}
	var all ids.Answer
	// The asking partition comes first, since this node leads it.
	for next := asker; ; next = unasked[0] {
		request := leaderRequest{Op: opFindIDs, Partitions: partitions, IDs: idSearch{asker, unasked}, frames: q}
		reply, err := t.broker.catalog.call(ctx, t.Topic, next, &request)
		if err != nil {
			failed = &failedCall{t.broker.Steady(), t.cannotFindIDs(err)}
			t.failedSearch.Store(failed)
			return all, failed.err
		}
		all.Add(reply.IDs.Answer)
		unasked = reply.IDs.Unasked
		if len(unasked) == 0 {
			t.failedSearch.Store(nil)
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

// answerIDs answers a search for partition n, and for the others that this node serves.
func (t *Topic) answerIDs(ctx context.Context, n uint32, r *leaderRequest) (reply idSearchReply, err error) {
	// Once this node knows of the growth, its publishes claim their IDs.
	if len(t.Partitions()) < r.Partitions {
		if err := t.broker.catalog.sync(ctx); err != nil {
			return reply, err
		}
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
		answer, confirmed, err := p.AnswerIDs(q, isAsker)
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
