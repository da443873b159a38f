package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnidstate"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A coordinator is the partition of a hidden topic that keeps the state of a transactional ID, and decides whether its
// transaction commits. A target is a partition to which a transaction publishes.

// This file takes the requests of transactional producers to the partitions that serve them, on this node or another.

// coordinatorSettings are those of txn.Topic. A checkpoint has all of a coordinator's state, and retention never
// removes the records after it, so the limit can be small. Limits on age would make an idle coordinator write.
var coordinatorSettings = protocol.TopicSettings{
	{ID: protocol.SettingPartitions, Value: 8},
	{ID: protocol.SettingSegmentBytes, Value: 1 << 20},
	{ID: protocol.SettingRetentionBytes, Value: 4 << 20},
	{ID: protocol.SettingRetention, Value: 0},
	{ID: protocol.SettingSegmentAge, Value: 0},
}

// concurrentOffsets is how many offsets of one TXN_OFFSETS are stored at a time.
const concurrentOffsets = 32

// coordinators returns the hidden topic whose partitions are the transaction coordinators. The first transactional
// producer creates it. Without create, the result is nil if it does not exist yet.
func (b *Broker) coordinators(ctx context.Context, create bool) (*Topic, error) {
	if t, ok := b.topics.get(txn.Topic); ok {
		return t, nil
	}
	t, err := b.catalog.current(ctx, txn.Topic)
	if !errors.Is(err, code.ErrUnknownTopic) {
		return t, err
	}
	if !create {
		return nil, nil
	}
	// Of the broker's defaults only the number of replicas applies. Others could weaken the durability of decisions.
	var defaults protocol.TopicSettings
	if replicas, set := b.live.Load().Topic.Get(protocol.SettingReplicas); set {
		defaults = protocol.TopicSettings{{ID: protocol.SettingReplicas, Value: replicas}}
	}
	s, err := catalog.SettingsOf(coordinatorSettings, defaults)
	if err != nil {
		return nil, err
	}
	t, err = b.catalog.createTopic(txn.Topic, &s, nil, nil, forClients)
	if errors.Is(err, code.ErrTopicExists) { // created concurrently
		return b.catalog.current(ctx, txn.Topic)
	}
	return t, err
}

// MayHaveTransactions implements partition.Topic. The coordinators' topic is created before the first transaction, so
// without it there are none. The exception is a restored topic, which may come from a broker that had one.
func (t topicHooks) MayHaveTransactions() bool {
	b := t.broker
	if _, exists := b.topics.get(txn.Topic); exists || b.damaged.reason(txn.Topic) != nil {
		return true
	}
	return t.restoredAt(0) != 0
}

// CheckTransactionTimeout refuses a timeout that a transactional producer asks for if it exceeds
// transactions.max_timeout or is invalid.
func (b *Broker) CheckTransactionTimeout(timeout time.Duration) error {
	if limit := b.live.Load().TransactionMaxTimeout; timeout > limit {
		return &protocol.Error{Code: protocol.BadRequest, Setting: txn.InvalidTimeout, Hint: "lower it, or raise transactions.max_timeout",
			Detail: fmt.Sprintf("the transaction timeout %s exceeds the broker's limit of %s", timeout, limit)}
	}
	return txn.CheckTimeout(timeout)
}

// CallCoordinator sends a request about a transactional ID to the coordinator of that ID, and returns the encoded
// reply. The coordinators' topic is created for a producer's first request, and for an operator who forces a
// transaction to end. Without that topic, any other request finds its ID unknown.
// After an error other than protocol.UnknownOutcome the request had no effect.
func (b *Broker) CallCoordinator(ctx context.Context, c *txn.Call) ([]byte, error) {
	if err := txn.ValidID(c.ID); err != nil {
		return nil, err
	}
	// A partition can have an open transaction although the coordinators were lost.
	t, err := b.coordinators(ctx, c.Opcode == protocol.OpTxnInit || c.Opcode == protocol.OpTxnForce)
	if err != nil {
		return nil, err
	}
	if t == nil {
		return nil, txnidstate.Unknown(c.ID)
	}
	return t.callCoordinator(ctx, txn.CoordinatorOf(c.ID, len(t.Partitions())), c)
}

// ListTransactions returns one page of the transactional IDs, from the coordinator that m names. The list is empty if
// no transactional producer has ever connected.
func (b *Broker) ListTransactions(ctx context.Context, m *txn.List) (*txn.Listing, error) {
	page := new(txn.Listing)
	t, err := b.coordinators(ctx, false)
	if t == nil {
		return page, err
	}
	reply, err := t.callCoordinator(ctx, m.Coordinator, &txn.Call{Opcode: protocol.OpTxnList, Args: m.AppendTo(nil)})
	if err != nil {
		return nil, err
	}
	return page, page.Decode(reply)
}

// callCoordinator has the leader of partition n of the coordinators' topic serve a request, and returns the encoded
// reply. Requests that only read are marked as such, so that they are retried after a change of leader.
func (t *Topic) callCoordinator(ctx context.Context, n uint32, c *txn.Call) ([]byte, error) {
	op := opCoordinate
	if c.Opcode == protocol.OpTxnList || c.Opcode == protocol.OpTxnDescribe || c.Opcode == txn.OpInquire {
		op = opInspectCoordinator
	}
	reply, err := t.callLeader(ctx, n, &leaderRequest{Op: op, frames: c.AppendTo(nil)})
	return reply.Payload, err
}

// callLeader is topicCatalog.call, but serves the request directly, without encoding it, if this node leads the
// partition.
func (t *Topic) callLeader(ctx context.Context, n uint32, r *leaderRequest) (leaderReply, error) {
	if _, err := t.Partition(n); !errors.Is(err, protocol.NotLeader) {
		return t.serve(ctx, n, r)
	}
	r.Partitions = len(t.Partitions())
	return t.broker.catalog.call(ctx, t, n, r)
}

// coordinate serves a request about a transactional ID at the coordinator that this partition holds. It decodes the
// txn.Call, passes its arguments to the handler of its opcode, and returns the encoded reply.
func (p *Partition) coordinate(ctx context.Context, encoded []byte) ([]byte, error) {
	var c txn.Call
	if err := c.Decode(encoded); err != nil {
		return nil, err
	}
	coordinator := p.Coordinator()
	switch c.Opcode {
	case protocol.OpTxnInit:
		return answer(c.Args, func(m *txn.Init) (payload, error) { return coordinator.Init(ctx, c.ID, c.User, m) })
	case protocol.OpTxnAdd:
		return answer(c.Args, func(m *txn.Add) (payload, error) { return p.addPartitions(ctx, c.ID, m) })
	case protocol.OpTxnEnd:
		return answer(c.Args, func(m *txn.EndRequest) (payload, error) { return p.endTransaction(ctx, c.ID, m) })
	case protocol.OpTxnList:
		return answer(c.Args, func(m *txn.List) (payload, error) { return p.listTransactions(ctx, m) })
	case protocol.OpTxnDescribe:
		return answer(c.Args, func(m *txn.Describe) (payload, error) { return coordinator.Describe(ctx, c.ID, m) })
	case protocol.OpTxnForce:
		return answer(c.Args, func(m *txn.Force) (payload, error) { return nil, p.forceEnd(ctx, c.ID, m) })
	case txn.OpInquire:
		return answer(c.Args, func(m *txn.Inquiry) (payload, error) {
			ends, err := coordinator.WillEnd(ctx, c.ID, txn.Producer(m.Producer), m.In)
			return &txn.InquiryReply{WillEnd: ends}, err
		})
	}
	return nil, &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("request %s to a transaction coordinator", c.Opcode)}
}

// payload is the reply of a coordinator; nil is an empty one.
type payload interface{ AppendTo([]byte) []byte }

// answer is the common part of the coordinator's requests. It decodes args into the message type that serve takes,
// calls serve, and encodes its reply, which may be nil.
func answer[T any, P interface {
	*T
	Decode([]byte) error
}](args []byte, serve func(P) (payload, error)) ([]byte, error) {
	m := P(new(T))
	if err := m.Decode(args); err != nil {
		return nil, err
	}
	reply, err := serve(m)
	if err != nil || reply == nil {
		return nil, err
	}
	return reply.AppendTo(nil), nil
}

// addPartitions serves TXN_ADD.
//
// It does not wait for the metadata, so it may add a topic that was just deleted and created again. The new topic then
// refuses the producer's runs, and the producer adds it once more.
func (p *Partition) addPartitions(ctx context.Context, id string, m *txn.Add) (*txn.Added, error) {
	targets := make([]txn.Target, len(m.Partitions))
	for i, name := range m.Partitions {
		t, err := p.topic.broker.topicOf(ctx, name)
		if err != nil {
			return nil, err
		}
		targets[i] = txn.Target{Topic: t.name, ID: t.id, Partition: name.Number}
	}
	return p.Coordinator().Add(ctx, id, m, targets)
}

// endTransaction serves TXN_END. A transaction cannot commit once another topic has the name of one of its topics, as after
// a restore, because readers would find only a part of its messages.
func (p *Partition) endTransaction(ctx context.Context, id string, m *txn.EndRequest) (*txn.Producer, error) {
	coordinator := p.Coordinator()
	if !m.Commit {
		return coordinator.End(ctx, id, m)
	}
	targets, err := coordinator.Targets(id, m.Producer)
	if err != nil {
		return nil, err
	}
	lost, found, err := p.topic.broker.findReplaced(ctx, targets)
	if found {
		err = coordinator.AbortReplaced(ctx, id, m.Producer, lost)
	}
	if err != nil {
		return nil, err
	}
	return coordinator.End(ctx, id, m)
}

// findReplaced looks among a transaction's targets for one whose topic was deleted and whose name another topic has
// taken. If any target does not match what this node knows, the node may simply be behind, so it catches up with the
// metadata before it decides.
func (b *Broker) findReplaced(ctx context.Context, targets []txn.Target) (_ txn.Target, found bool, _ error) {
	unknown := func(to txn.Target) bool {
		t, exists := b.topics.get(to.Topic)
		return !exists || t.id != to.ID
	}
	if !slices.ContainsFunc(targets, unknown) {
		return txn.Target{}, false, nil
	}
	if err := b.catalog.sync(ctx); err != nil { // this node may be behind
		return txn.Target{}, false, err
	}
	for _, to := range targets {
		if t, exists := b.topics.get(to.Topic); exists && t.id != to.ID {
			return to, true, nil
		}
	}
	return txn.Target{}, false, nil
}

// topicOf returns the topic of a partition, if the partition exists. It need not be served at the moment.
func (b *Broker) topicOf(ctx context.Context, name txn.Partition) (*Topic, error) {
	t, err := b.Topic(name.Topic)
	if err == nil && name.Number >= uint32(len(t.Partitions())) { // this node may not know that the topic has grown
		t, err = b.catalog.current(ctx, name.Topic)
	}
	if err == nil && name.Number >= uint32(len(t.Partitions())) {
		_, err = t.Partition(name.Number)
	}
	return t, err
}

// listTransactions returns a page of the transactional IDs of this coordinator, and the cursor for the next page. When
// this coordinator has no more, the cursor moves on to the next one.
func (p *Partition) listTransactions(ctx context.Context, m *txn.List) (*txn.Listing, error) {
	items, more, err := p.Coordinator().List(ctx, m)
	if more {
		return &txn.Listing{More: true, Coordinator: p.number, After: items[len(items)-1].ID, Items: items}, err
	}
	next := p.number + 1
	return &txn.Listing{More: int(next) < len(p.topic.Partitions()), Coordinator: next, Items: items}, err
}

// forceEnd serves TXN_FORCE, by which an operator ends a transaction. Normally the whole transaction is aborted. If m
// names a partition, the transaction is ended only there, which is the remedy for one that its coordinator has lost.
func (p *Partition) forceEnd(ctx context.Context, id string, m *txn.Force) error {
	b, coordinator := p.topic.broker, p.Coordinator()
	if !m.InPartition() {
		return coordinator.Abort(ctx, id, m)
	}
	if err := b.catalog.sync(ctx); err != nil { // the record would be dropped if the topic was just created again
		return err
	}
	t, err := b.topicOf(ctx, m.Partition)
	if err != nil {
		return err
	}
	return coordinator.EndIn(ctx, id, m, txn.Target{Topic: t.name, ID: t.id, Partition: m.Partition.Number})
}

// HoldOffsets serves TXN_OFFSETS. It adds the offsets' partitions to the transaction, and then stores each
// offset at its partition's leader. The offsets take effect when the transaction commits.
// After an error, the transaction may have any of them.
func (b *Broker) HoldOffsets(ctx context.Context, id string, m *txn.Offsets) error {
	if err := m.Check(); err != nil {
		return err
	}
	add := txn.Add{Producer: m.Producer}
	for _, it := range m.Items {
		add.Partitions = append(add.Partitions, it.Partition)
	}
	if _, err := b.CallCoordinator(ctx, &txn.Call{Opcode: protocol.OpTxnAdd, ID: id, Args: add.AppendTo(nil)}); err != nil {
		return err
	}
	return mostFinal(concurrent.Errors(m.Items, concurrentOffsets, func(it txn.Offset) error {
		t, err := b.topicOf(ctx, it.Partition)
		if err != nil {
			return err
		}
		one := txn.Offsets{Producer: m.Producer, Group: m.Group, Items: []txn.Offset{it}}
		_, err = t.callLeader(ctx, it.Partition.Number, &leaderRequest{Op: opHoldOffset, frames: one.AppendTo(nil)})
		if errors.Is(err, protocol.NoTransaction) { // the repeat adds the partition again, or learns why it cannot
			return &protocol.Error{Code: protocol.UnknownOutcome, Detail: code.Of(err).Detail, Hint: "send the request again"}
		}
		return err
	}))
}

// mostFinal chooses which of several errors a client gets. It prefers the first one that a retry would not cure, so
// that the client does not retry in vain, and otherwise returns the first error.
func mostFinal(errs []error) (first error) {
	for _, err := range errs {
		if err == nil {
			continue
		}
		if e := code.Of(err); !e.Retriable() && e.Code != protocol.UnknownOutcome {
			return err
		}
		if first == nil {
			first = err
		}
	}
	return first
}

// holdOffset stores a group's offset for this partition as part of an open transaction. The offset takes effect when
// that commits. encoded is a txn.Offsets with exactly one item.
func (p *Partition) holdOffset(ctx context.Context, encoded []byte) error {
	var m txn.Offsets
	if err := m.Decode(encoded); err != nil {
		return err
	}
	if len(m.Items) != 1 {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "a partition's leader takes one offset of a transaction at a time"}
	}
	it := m.Items[0]
	return p.Groups().HoldOffset(ctx, txn.Pending{Producer: txn.Producer(m.Producer), Metadata: it.Metadata,
		GroupOffset: protocol.GroupOffset{Group: m.Group, Offset: it.Offset, Epoch: it.OwnerEpoch}})
}

// coordinatorStats returns the statistics of the transaction coordinators that this node leads, together with the
// limits that apply to their producers.
func (b *Broker) coordinatorStats() []protocol.Stat {
	var ids, open int
	if t, ok := b.topics.get(txn.Topic); ok {
		for _, p := range t.Partitions() {
			known, running := p.Coordinator().Size()
			ids += known
			open += running
		}
	}
	c, live := &b.rt.Counts.Coordinators, b.live.Load()
	return []protocol.Stat{
		{Name: txn.StatMaxTimeout, Value: uint64(live.TransactionMaxTimeout.Milliseconds())},
		{Name: txn.StatIDRetention, Value: uint64(live.TransactionIDRetention.Milliseconds())},
		{Name: "transactional_ids", Value: uint64(ids)},
		{Name: "transactional_ids_evicted", Value: c.Evictions.Load()},
		{Name: "transactional_open", Value: uint64(open)},
		{Name: "transactional_commits", Value: c.Commits.Load()},
		{Name: "transactional_aborts", Value: c.Aborts.Load()},
		{Name: "transactional_timeouts", Value: c.Timeouts.Load()},
		{Name: "transactional_fenced", Value: c.Fenced.Load()},
	}
}

// coordinatorWarnings warns if a coordinator that this node leads is near its limit of IDs.
func (b *Broker) coordinatorWarnings() []health.Warning {
	t, exists := b.topics.get(txn.Topic)
	if !exists {
		return nil
	}
	most := 0
	for _, p := range t.Partitions() {
		ids, _ := p.Coordinator().Size()
		most = max(most, ids)
	}
	if most < txnidstate.CrowdedIDs {
		return nil
	}
	return []health.Warning{{Text: fmt.Sprintf("a transaction coordinator has %d of the %d transactional IDs allowed", most, txnidstate.MaxIDs),
		Advice: "millrace transactions ls shows their users; reuse IDs, or lower transactions.id_retention"}}
}
