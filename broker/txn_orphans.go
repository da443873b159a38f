package broker

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file finds the transactions that a partition has open and their coordinator has lost. They are reported, and not
// aborted, because other partitions may have committed them.

// inquiryWait bounds the wait for one coordinator.
const inquiryWait = 2 * time.Second

// orphanSearch is one scan over the partitions.
type orphanSearch struct {
	broker *Broker
	silent map[uint32]bool // coordinators that have not answered, and are not asked again
}

// FindOrphans looks for transactions that a partition still has open although their coordinator has lost them, and
// marks them as in doubt for an operator. Only a transaction that is past its deadline, and is not marked yet, costs a
// question to the coordinator.
func (b *Broker) FindOrphans(ctx context.Context) {
	s, now := orphanSearch{b, map[uint32]bool{}}, b.Now()
	b.eachOpenTransaction(func(p *Partition, t txnstate.Open) {
		if t.Deadline < now && !t.InDoubt() && ctx.Err() == nil {
			s.check(ctx, p, t)
		}
	})
}

// eachOpenTransaction calls f for each open transaction in the partitions that this node serves.
func (b *Broker) eachOpenTransaction(f func(*Partition, txnstate.Open)) {
	for _, topic := range b.topics.inOrder() {
		for _, p := range topic.Partitions() {
			for _, t := range p.Tracker().List() {
				if p.PartLog().Unavailable() == nil {
					f(p, t)
				}
			}
		}
	}
}

// check marks an overdue transaction as in doubt, if no coordinator is going to end it and this node still leads its
// partition.
func (s orphanSearch) check(ctx context.Context, p *Partition, t txnstate.Open) {
	ctx, cancel := context.WithTimeout(ctx, inquiryWait)
	defer cancel()
	m := txn.Inquiry{Producer: txn.Producer(t.Producer), In: txn.Target{Topic: p.topic.name, ID: p.topic.id, Partition: p.number}}
	if s.mayEnd(ctx, t.Owner, &m) {
		return
	}
	if _, err := p.PartLog().ReadBarrier(ctx); err != nil { // the end may have gone to a new leader
		return
	}
	if p.Producers().MarkOrphaned(t) {
		s.broker.log.Warn("a transaction is in doubt, because its coordinator has lost it; end it with millrace transactions end --topic",
			"transactional_id", t.Owner, "topic", p.topic.name, "partition", p.number)
	}
}

// mayEnd asks whether a coordinator is still going to end an open transaction. It returns false only if that is
// certainly not so; a coordinator that does not answer counts as yes, and is not asked again in this search. If the
// transactional ID is unknown (empty), all coordinators are asked.
func (s orphanSearch) mayEnd(ctx context.Context, id string, m *txn.Inquiry) bool {
	t, err := s.broker.coordinators(ctx, false)
	// Without the coordinators' topic nobody will end the transaction. After an error that is not certain.
	if t == nil {
		return err != nil
	}
	coordinators := len(t.Partitions())
	for n := range uint32(coordinators) {
		if id != "" && n != txn.CoordinatorOf(id, coordinators) {
			continue
		}
		if s.silent[n] {
			return true
		}
		var reply txn.InquiryReply
		encoded, err := t.callCoordinator(ctx, n, &txn.Call{Opcode: txn.OpInquire, ID: id, Args: m.AppendTo(nil)})
		s.silent[n] = err != nil || reply.Decode(encoded) != nil
		if s.silent[n] || reply.WillEnd {
			return true
		}
	}
	return false
}

// openTransactionStats returns the statistics for alerts about open transactions, which hold up readers: how many are
// in doubt, and the age of the oldest. A transaction that has no message in the partition blocks no reader, so its age
// does not count.
func (b *Broker) openTransactionStats() []protocol.Stat {
	var inDoubt uint64
	var longest time.Duration
	now := b.Now()
	b.eachOpenTransaction(func(_ *Partition, t txnstate.Open) {
		if t.InDoubt() {
			inDoubt++
		}
		if t.First != txnstate.NoMessage {
			longest = max(longest, time.Duration(now-t.Began))
		}
	})
	return []protocol.Stat{
		{Name: "transactional_in_doubt", Value: inDoubt},
		{Name: "transactional_oldest_open_seconds", Value: uint64(longest / time.Second)},
	}
}
