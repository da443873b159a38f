package broker

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/backlog"
	"github.com/millrace-mq/millrace/broker/partition/flows"
	"github.com/millrace-mq/millrace/broker/partition/redrives"
	"github.com/millrace-mq/millrace/broker/partition/txn/txncommit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A transaction is decided (committed) in one source partition. Its output for each target partition, which is the
// messages that it publishes there, is then relayed to that partition.

// Transact executes a transaction in its source partition, on this node or at the partition's leader. encoded is m in
// its wire form, for forwarding.
// After an error other than protocol.UnknownOutcome the request had no effect.
func (b *Broker) Transact(ctx context.Context, topic string, m *txn.Request, encoded []byte) error {
	t, err := b.Topic(topic)
	if err != nil {
		return err
	}
	// This node may be behind, so it catches up with the metadata before it calls the topic deleted.
	if m.TopicID != 0 && m.TopicID != t.id {
		if t, err = b.catalog.current(ctx, topic); err != nil {
			return err
		}
	}
	// The topic was created again, and the new one does not know which transactions the old one has decided.
	if m.TopicID != 0 && m.TopicID != t.id {
		return code.AtTopic(topic, code.ErrDeleted)
	}
	p, err := t.Partition(m.Partition)
	if errors.Is(err, protocol.NotLeader) {
		_, err = b.catalog.call(ctx, t, m.Partition, &leaderRequest{Op: opTransact, Partitions: len(t.Partitions()), frames: encoded})
		return err
	}
	if err != nil {
		return err
	}
	return p.transact(ctx, m)
}

// transact checks that every target would accept its output (the transaction's messages for one partition), and then
// has this partition decide the transaction. A decided output must be delivered, so all checks come first. A refusal is
// passed to Transact and not returned here, because the request may repeat a transaction that has already been decided.
func (p *Partition) transact(ctx context.Context, m *txn.Request) error {
	var refusal error
	elsewhere := func(s txn.Output) bool { return s.Target.Topic != p.topic.name }
	relays := slices.ContainsFunc(m.Outputs, elsewhere)
	// Bring the metadata up to date first. If a target topic was just created again, an output with the old topic's id
	// would be dropped.
	if relays {
		refusal = p.topic.broker.catalog.sync(ctx)
	}
	for i := 0; i < len(m.Outputs) && refusal == nil; i++ {
		source := p.BacklogLimiter().AsSource(&m.Input, m.Outputs[i].Target.Topic)
		// The messages come from a handler of this topic. That also applies without an input, when the source is the first
		// target.
		if m.Emitted {
			source.Emitted, source.SameTopic = true, !elsewhere(m.Outputs[i])
		}
		refusal = p.topic.broker.admitOutput(ctx, &m.Outputs[i], source, m.Flow != nil)
		if e, ok := errors.AsType[*protocol.Error](refusal); ok && txn.NamesMessage(e) {
			// The refusal names a message within its output, so the client also needs the output's position.
			e.Actual = uint64(i)
		}
	}
	if emitsWithAck := m.Emitted && len(m.Input.Acks) > 0; emitsWithAck && refusal == nil {
		refusal = p.topic.checkOwnEvents(m)
	}
	if refusal == nil {
		refusal = flows.RemoveOrigins(m)
	}
	if m.Flow != nil && refusal == nil {
		refusal = p.admitFlow(ctx, m)
	}
	// Messages for other topics need a source topic that is not being deleted, and is marked as relaying them.
	if relays && refusal == nil {
		refusal = p.topic.mayRelay()
	}
	return p.Transactions().Transact(ctx, m, refusal)
}

// admitOutput refuses an output that its target partition would refuse as a publish, and sets the ID of the target
// topic. If another node leads the target, it is asked only for what this node cannot check: room for delayed messages,
// max_backlog, and its groups. ofFlow says that the messages are steps of a flow.
func (b *Broker) admitOutput(ctx context.Context, s *txn.Output, source backlog.OutputSource, ofFlow bool) error {
	t, err := b.Topic(s.Target.Topic)
	if err != nil {
		return err
	}
	p, err := t.Partition(s.Target.Partition)
	remote := p != nil && errors.Is(err, protocol.NotLeader)
	if err != nil && !remote {
		return err
	}
	s.Target.ID = t.id
	check := p.CheckOutput
	if ofFlow {
		check = p.CheckSteps
	}
	run, err := check(s.Frames)
	var groups []uint64
	if err == nil && txn.Addressed(s.Frames) {
		groups = redrives.GroupTickets(s.Frames)
		err = p.topic.checkAddressees(s.Frames)
	}
	switch {
	case err != nil:
		return err
	case !remote:
		return p.admitsOutput(run, source, groups)
	// Only the target's leader knows its groups, and whether it has room for an output that is delayed or subject to
	// max_backlog.
	case len(groups) > 0, run.Flags&protocol.FlagDeliverAt != 0, t.Settings().MaxBacklog > 0 && !source.Unlimited():
		ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
		defer cancel()
		// The leader needs only the run's counts and flags.
		run.Bytes = nil
		ask := leaderRequest{Op: opAdmit, Partitions: len(t.Partitions()), Output: run, Source: source, Groups: groups}
		_, err = b.catalog.call(ctx, t, p.number, &ask)
	}
	return err
}

// admitsOutput makes the checks of an output that need its target's leader. groups has the tickets of the groups to
// which it redrives letters.
func (p *Partition) admitsOutput(run protocol.Run, source backlog.OutputSource, groups []uint64) error {
	if err := p.Admits(run, source); err != nil {
		return err
	}
	if err := p.Groups().CheckRecipients(groups); err != nil {
		return err
	}
	return p.Groups().CheckClassicRecipients(groups)
}

// relayHook is the function of BeforeRelay.
type relayHook = func(ctx context.Context, to txn.Target, d *txn.Delivery)

// BeforeRelay sets a function that is called before each attempt to relay records of transactions. A test can block in
// it to delay them.
func (b *Broker) BeforeRelay(f relayHook) { b.beforeRelay.Store(&f) }

// relay delivers a committed transaction's messages to one target partition. It first calls the hook from BeforeRelay,
// if one is set.
func (b *Broker) relay(ctx context.Context, to txn.Target, d *txn.Delivery) error {
	if before := b.beforeRelay.Load(); before != nil {
		(*before)(ctx, to, d)
	}
	return b.catalog.relay(ctx, to, d)
}

// relay delivers a committed transaction's messages to one target partition. A topic of the same name with another ID
// means that the target was deleted.
func (b standalone) relay(ctx context.Context, to txn.Target, d *txn.Delivery) error {
	// A partition refuses with ErrDeleted before the deletion is durable, so only the catalog can tell.
	t, err := b.Topic(to.Topic)
	if errors.Is(err, code.ErrUnknownTopic) || err == nil && t.id != to.ID {
		return txncommit.ErrTargetDeleted
	}
	if err != nil {
		return err
	}
	p, err := t.Partition(to.Partition)
	if err != nil {
		return err
	}
	return p.receive(ctx, d)
}

// receive stores the messages of committed transactions in p, their target partition. To recognize repeated deliveries,
// the partition keeps a mark for each source. It first gets the chance to drop the marks of source topics that have
// been deleted.
func (p *Partition) receive(ctx context.Context, d *txn.Delivery) error {
	p.Transactions().PruneMarks(func(ids map[uint64]bool) map[uint64]bool { return p.topic.broker.catalog.deletedTopics(ctx, ids) })
	return p.Transactions().Receive(ctx, d)
}

// deletedTopics keeps those of ids that no topic has. It returns none while any topic is damaged, because the ID may be
// that topic's.
func (b standalone) deletedTopics(_ context.Context, ids map[uint64]bool) map[uint64]bool {
	maps.DeleteFunc(ids, func(id uint64, _ bool) bool { return b.topics.withID(id) != nil })
	b.damaged.reasons.Range(func(_, _ any) bool { // any of them may return after a repair
		ids = nil
		return false
	})
	return ids
}

// pendingTransactions counts the decided transactions whose messages have not all arrived.
func (b *Broker) pendingTransactions() (n uint64) {
	for _, t := range b.topics.inOrder() {
		for _, p := range t.Partitions() {
			n += p.Transactions().Pending()
		}
	}
	return n
}

// checkAddressees checks a transaction's redriven messages, each of which may be addressed to one queue of t.
// redrives.Topic.Admit compares them with the topic's queues.
func (t *Topic) checkAddressees(frames []byte) error {
	queues := func(yield func(redrives.Queue) bool) {
		t.subs.byGen.Range(func(_, value any) bool {
			s := value.(*subscription)
			return yield(redrives.Queue{Generation: s.generation, Name: s.name, Filter: s.pattern.Load()})
		})
	}
	topic := redrives.Topic{Name: t.name, Queues: queues}
	return topic.Admit(frames)
}
