package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// The source of a decided transaction has the only copy of the messages that have not reached their targets. So a
// topic that has ever decided a transaction for another topic is deleted only after each of its partitions has
// reported that nothing is pending. Other topics can be deleted while partitions are out of service.

const (
	// relayMark among a topic's origins records that it has decided a transaction for another topic. It is not a valid
	// topic name.
	relayMark = "+transactions"
	// deletionWait is how long the deletion of a topic waits for its transactions to reach other topics.
	deletionWait = 3 * time.Second
	// releaseTimeout bounds the release of the leaders' holds after a refused deletion. They also end by themselves.
	releaseTimeout = time.Second
	// ownerEpochMargin covers the owner epochs that leaders give out between their report and the deletion of their topic.
	ownerEpochMargin = 1024
)

// DeleteTopic is Delete within the binding.Scope of ctx. With force it also discards the messages of transactions
// that have not reached other topics.
func (b *Broker) DeleteTopic(ctx context.Context, topic string, force bool) error {
	return b.delete(topic, force, binding.From(ctx))
}

// mayRelay returns nil if the topic may decide a transaction that publishes to another topic. The topic must not be
// being deleted, and must have relayMark stored first. In a cluster, the caller has caught up with the metadata.
func (t *Topic) mayRelay() error {
	if mt := t.meta.Load(); mt != nil && mt.Deleting {
		return &protocol.Error{Code: protocol.Throttled, Detail: "topic " + t.name + " is being deleted"}
	}
	err := t.markRelaying()
	if errors.Is(err, protocol.UnknownOutcome) { // of the mark; the transaction has had no effect
		return &protocol.Error{Code: protocol.NoQuorum, Detail: code.Of(err).Detail}
	}
	return err
}

// markRelaying records durably that the topic decides transactions for other topics, so that its deletion checks for
// undelivered messages. The record is relayMark among its origins. After the first success, further calls do nothing.
func (t *Topic) markRelaying() error {
	if t.relayMarked.Load() {
		return nil
	}
	_, err := t.broker.catalog.addOrigins(t, []string{relayMark})
	t.relayMarked.CompareAndSwap(false, err == nil)
	return err
}

// mayHaveRelayed reports whether the topic may have decided a transaction for another topic.
func (t *Topic) mayHaveRelayed() bool {
	return len(t.missingOrigins([]string{relayMark})) == 0
}

// holdTransactions stops the partition from deciding new transactions, and waits up to deletionWait until the decided
// ones are delivered. It returns a target that still lacks messages, or nil.
func (p *Partition) holdTransactions(ctx context.Context) *txn.Target {
	ctx, cancel := context.WithTimeout(ctx, deletionWait)
	defer cancel()
	return p.Transactions().Hold(ctx)
}

// holdTransactions prepares the deletion of a standalone broker's topic. It stops new transactions in every partition,
// and waits for the decided ones to be delivered. If it must refuse the deletion, it lets transactions continue.
func (b standalone) holdTransactions(name string, force bool, scope *binding.Scope) error {
	t, ok := b.topics.get(name)
	if !ok {
		return nil
	}
	if err := scope.CheckTopic(name, t.id); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), deletionWait)
	defer cancel()
	// waiting is a target that still lacks messages, and silent is why a partition could not be asked.
	var waiting *txn.Target
	var silent error
	for _, p := range t.Partitions() {
		waiting = cmp.Or(waiting, p.Transactions().Hold(ctx))
		if err := p.PartLog().Unavailable(); silent == nil && errors.Is(err, code.ErrUnavailable) {
			silent = err
		}
	}
	err := t.checkRelayed(waiting, silent, force)
	if err != nil {
		for _, p := range t.Partitions() {
			p.Transactions().Release()
		}
	}
	return err
}

// checkRelayed refuses to delete the only copy of a decided transaction's messages. waiting is a target that still
// lacks some, and silent is why a partition could not be asked. With force it only logs what may be lost.
func (t *Topic) checkRelayed(waiting *txn.Target, silent error, force bool) error {
	const otherwise = "; millrace topics rm --force discards those messages"
	refusal := &protocol.Error{Code: protocol.BadRequest}
	switch {
	case waiting != nil:
		refusal.Detail = fmt.Sprintf("topic %s holds messages of decided transactions that have not reached %s/%d", t.name, waiting.Topic, waiting.Partition)
		refusal.Hint = "restore that partition and try again, or delete its topic first" + otherwise
	case silent != nil && t.mayHaveRelayed():
		refusal.Detail = fmt.Sprintf("topic %s may hold messages of decided transactions for other topics, and a partition did not answer: %s", t.name, firstOf(silent).Detail)
		refusal.Hint = "try again when all its partitions are served" + otherwise
	default:
		return nil
	}
	if force {
		t.broker.log.Warn("the deletion of a topic is forced", "topic", t.name, "risk", refusal.Detail)
		return nil
	}
	return refusal
}

// firstOf returns the first of the errors that each has joined.
func firstOf(err error) *protocol.Error {
	if first, ok := errors.AsType[*protocol.Error](err); ok {
		return first
	}
	return code.Of(err)
}

// deleteTopic deletes a topic of the cluster without losing a decided transaction. It asks the leaders whether any is
// undelivered, marks the topic as being deleted, and asks again.
//
// The first check can be refused without any effect, but a new leader could still decide a transaction after it. The
// mark in the metadata binds every later leader, but cannot be undone.
func (m *clusterNode) deleteTopic(name string, force bool, scope *binding.Scope) error {
	ctx := binding.With(context.Background(), scope)
	t, err := m.current(ctx, name)
	if err == nil {
		err = scope.CheckTopic(name, t.id)
	}
	if err != nil {
		return err
	}
	spent, err := m.holdLeaders(ctx, t, force)
	if err != nil {
		return err
	}
	if err := m.propose(ctx, name, meta.Command{MarkTopic: &meta.MarkTopic{ID: t.id}}); err != nil {
		return err
	}
	// The second check matters only if the topic may have decided transactions for other topics.
	if !force && t.mayHaveRelayed() {
		if spent, err = m.holdLeaders(ctx, t, false); err != nil {
			return m.halfDeleted(t, err)
		}
	}
	if err := m.propose(ctx, name, meta.Command{DeleteTopic: &meta.DeleteTopic{ID: t.id, Spent: spent}}); err != nil {
		return m.halfDeleted(t, err)
	}
	m.counts.deleted.Add(1)
	m.log.Info("topic deleted", "topic", name, "id", catalog.FormatID(t.id))
	return nil
}

// halfDeleted returns the error for a deletion that failed with err after the topic was marked as being deleted. If the
// topic is gone after all, the error says so. Otherwise it tells the client to repeat the deletion, with a code that
// does not claim that nothing has changed.
func (m *clusterNode) halfDeleted(t *Topic, err error) error {
	gone := !m.cluster.HasTopic(t.id)
	if gone && errors.Is(err, protocol.UnknownOutcome) { // a refusal would say that this request had no effect
		return code.AtTopic(t.name, &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the topic is deleted, by this request or by another"})
	}
	if gone { // through another request
		return code.AtTopic(t.name, code.ErrUnknownTopic)
	}
	e := *code.Of(err)
	if e.Retriable() { // such a code says that nothing has changed
		e.Code = protocol.UnknownOutcome
	}
	e.Detail += "; the deletion has begun and must be repeated"
	m.log.Warn("a topic is marked for deletion, but not deleted", "topic", t.name, "error", &e)
	return &e
}

// holdLeaders has the leaders stop deciding transactions, and checks that none is undelivered. After a refusal it lets
// them continue. It returns the owner epoch that the groups of a later topic with this name must exceed.
func (m *clusterNode) holdLeaders(ctx context.Context, t *Topic, force bool) (spent uint32, err error) {
	replies, silent := m.callAll(ctx, t, &leaderRequest{Op: opOwnerEpoch, Confirm: !force && t.mayHaveRelayed()})
	var waiting *txn.Target
	if i := slices.IndexFunc(replies, func(r leaderReply) bool { return r.Waiting != nil }); i >= 0 {
		waiting = replies[i].Waiting
	}
	if err := t.checkRelayed(waiting, silent, force); err != nil {
		// Another request has deleted the topic meanwhile.
		if !m.cluster.HasTopic(t.id) {
			return 0, code.AtTopic(t.name, code.ErrUnknownTopic)
		}
		ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
		defer cancel()
		_, _ = m.callAll(ctx, t, &leaderRequest{Op: opRelease}) // see releaseTimeout
		return 0, err
	}
	spent = t.epochs
	// A leader has not answered, so its epochs are unknown, and a high one is assumed.
	if silent != nil {
		spent = catalog.SpentUnread(t.epochs)
	}
	for _, r := range replies {
		spent = max(spent, r.OwnerEpoch+ownerEpochMargin)
	}
	return spent, nil
}
