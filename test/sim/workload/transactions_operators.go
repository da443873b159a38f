package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// startOperators looks at transactions and offsets, and aborts some transactions.
func (w *transactions) startOperators(ctx context.Context) error {
	w.operate("transactions.lists", 60, 1500*time.Millisecond, func(ctx context.Context, _ *rand.Rand) {
		_, _ = w.openIDs(ctx) // the history has what it got
	})
	w.operate("transactions.descriptions", 60, 500*time.Millisecond, w.describe)
	w.operate("transactions.holders", 50, 700*time.Millisecond, w.listHolders)
	w.operate("transactions.operator_aborts", 45, 1500*time.Millisecond, w.abortAny)
	w.operate("transactions.bounds", 80, 400*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		bounds, _ := w.bounds(ctx, OneOf(rng, w.topics...).name) // there are none after an error
		w.locked(func() { w.history.Bounds = append(w.history.Bounds, bounds...) })
	})
	if err := w.watchStableOffsets(ctx); err != nil {
		return err
	}
	w.operate("transactions.positions", 70, 400*time.Millisecond, w.lookAtPositions)
	w.operate("transactions.trims", 35, 2*time.Second, w.trim)
	if w.topic(balancesTopic).Get("cleanup") != int(protocol.CleanupDelete) {
		w.operate("transactions.compactions", 70, time.Second, func(ctx context.Context, _ *rand.Rand) {
			items, err := w.admin.CompactTopic(ctx, balancesTopic, protocol.AllPartitions)
			w.Note(w.admin.Name, "compacts: %+v, error %v", items, err)
		})
	}
	if w.Auth {
		return w.addUsers(ctx)
	}
	return nil
}

// addUsers gives the producers the roles of an application, and starts a user who may only look.
func (w *transactions) addUsers(ctx context.Context) error {
	addUser := func(name string, roles access.Roles) (client.Option, error) {
		if _, err := w.admin.PutUser(ctx, name, access.UserChange{New: true, Roles: &roles}); err != nil {
			return nil, err
		}
		token, _, err := w.admin.NewToken(ctx, name, time.Time{})
		return client.Token(token), err
	}
	application, err := addUser("bank", access.RoleProducer|access.RoleConsumer)
	if err != nil {
		return err
	}
	w.login = []client.Option{application}
	readOnly, err := addUser("visitor", access.RoleReadOnly)
	if err != nil {
		return err
	}
	visitor, err := w.Connect(ctx, "visitor", readOnly)
	if err != nil {
		return err
	}
	w.operate("transactions.visitor", 100, 2*time.Second, func(ctx context.Context, rng *rand.Rand) {
		id := w.anyID(rng)
		_, takeover := visitor.NewTransactionalProducer(ctx, id)
		abort := visitor.AbortTransaction(ctx, id)
		w.Require(takeover != nil && abort != nil, "txn/rights", "a user who may only read has taken over %s (%v) or aborted it (%v)", id, takeover, abort)
		if errors.Is(takeover, protocol.Denied) && errors.Is(abort, protocol.Denied) {
			w.Reach("transactional ID denied")
		}
	})
	return nil
}

// anyID returns a transactional ID, which may not exist yet.
func (w *transactions) anyID(rng *rand.Rand) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.producers) == 0 {
		return "teller-0"
	}
	return OneOf(rng, w.producers...).history.ID
}

// openIDs lists the IDs that have an open transaction.
func (w *transactions) openIDs(ctx context.Context) (ids []string, err error) {
	open := map[string]bool{}
	call, err := w.Call(func() error {
		for info, err := range w.admin.Transactions(ctx) {
			if err != nil {
				return err
			}
			if open[info.ID] = info.State == "open"; open[info.ID] {
				ids = append(ids, info.ID)
			}
		}
		return nil
	})
	w.Note(w.admin.Name, "lists %v as open, error %v", ids, err)
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	recorded := map[string]bool{}
	for _, p := range w.history.Producers {
		if !recorded[p.ID] {
			recorded[p.ID] = true
			w.history.Statuses = append(w.history.Statuses, model.TxnStatus{Call: call, ID: p.ID, Open: open[p.ID]})
		}
	}
	return ids, nil
}

func (w *transactions) describe(ctx context.Context, rng *rand.Rand) {
	id := w.anyID(rng)
	var info client.TransactionInfo
	call, err := w.Call(func() (err error) {
		info, err = w.admin.DescribeTransaction(ctx, id)
		return unless(err, protocol.UnknownTransaction)
	})
	w.Note(w.admin.Name, "describes %s: %s in epoch %d with %v, error %v", id, info.State, info.Epoch, info.Partitions, err)
	if err != nil {
		return
	}
	status := model.TxnStatus{Call: call, ID: id, Open: info.State == "open", Described: true}
	for topic, partitions := range info.Partitions {
		for _, partition := range partitions {
			status.Partitions = append(status.Partitions, model.TopicPartition{Topic: topic, Partition: partition})
		}
	}
	w.locked(func() { w.history.Statuses = append(w.history.Statuses, status) })
}

// listHolders asks a partition for its open transactions.
func (w *transactions) listHolders(ctx context.Context, rng *rand.Rand) {
	t := OneOf(rng, w.topics...)
	holders := model.TxnHolders{TopicPartition: model.TopicPartition{Topic: t.name, Partition: rng.Uint32N(t.partitions())}}
	var page txn.Producers
	var err error
	holders.Call, err = w.Call(func() error {
		return w.admin.Ask(ctx, protocol.OpProducerList, t.name, &txn.ListProducers{Partition: holders.Partition, OpenOnly: true}, &page)
	})
	for _, item := range page.Items {
		holders.IDs = append(holders.IDs, item.ID)
	}
	w.Note(w.admin.Name, "finds %v open in %v, error %v", holders.IDs, holders.TopicPartition, err)
	if err == nil {
		w.locked(func() { w.history.Holders = append(w.history.Holders, holders) })
	}
}

func (w *transactions) abortAny(ctx context.Context, rng *rand.Rand) {
	abort := &model.TxnAbort{ID: w.anyID(rng), Call: model.Call{Start: w.Now(), End: model.Never}}
	w.locked(func() { w.history.Aborts = append(w.history.Aborts, abort) })
	call, err := w.Call(func() error { return w.admin.AbortTransaction(ctx, abort.ID) })
	w.Note(w.admin.Name, "aborts the transaction of %s, error %v", abort.ID, err)
	w.Reach("abort by an operator " + call.Outcome.String())
	w.locked(func() { abort.Call = call })
}

// watchStableOffsets asks each node separately, so that it sees a new leader while another node does not answer.
func (w *transactions) watchStableOffsets(ctx context.Context) error {
	if !w.On("transactions.watchers", 80) {
		return nil
	}
	for i, addr := range w.Addrs[:min(2, len(w.Addrs))] {
		p, err := w.ConnectTo(ctx, fmt.Sprint("watcher-", i), addr)
		if err != nil {
			return err
		}
		for _, t := range w.topics {
			w.Repeat(p.Name+" "+t.name, 500*time.Millisecond, func(ctx context.Context, _ *rand.Rand) { w.recordStableOffsets(ctx, p, t.name) })
		}
	}
	return nil
}

// recordStableOffsets records the partitions that answer in time.
func (w *transactions) recordStableOffsets(ctx context.Context, p *Process, topic string) {
	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	var partitions []protocol.PartitionOffsets
	call, err := w.Call(func() (err error) {
		partitions, err = p.Offsets(ctx, topic, protocol.End)
		return err
	})
	if err != nil {
		return
	}
	for _, answer := range partitions {
		if answer.Status != protocol.OK {
			continue
		}
		at := model.TopicPartition{Topic: topic, Partition: answer.Partition}
		b := model.TxnBounds{Call: call, TopicPartition: at, First: answer.Start, Stable: answer.End}
		w.Note(p.Name, "finds %v from %d, stable to %d", at, b.First, b.Stable)
		w.locked(func() { w.history.Bounds = append(w.history.Bounds, b) })
	}
}

// trim removes the start of a partition, often with messages of open transactions.
func (w *transactions) trim(ctx context.Context, rng *rand.Rand) {
	bounds, err := w.bounds(ctx, balancesTopic)
	if err != nil {
		return
	}
	b := OneOf(rng, bounds...)
	trim := model.TxnTrim{TopicPartition: b.TopicPartition, Start: w.Now(), Before: OneOf(rng, b.Stable/2, b.Stable, b.Visible)}
	w.locked(func() { w.history.Trims = append(w.history.Trims, trim) })
	_, err = w.admin.TrimTopic(ctx, b.Topic, b.Partition, protocol.At(trim.Before), false)
	w.Note(w.admin.Name, "trims %v before %d, error %v", b.TopicPartition, trim.Before, err)
	if err == nil && trim.Before > b.Stable {
		w.Reach("trim beyond the stable offset")
	}
}

// bounds returns the offsets of each partition. The visible end is read after the stable offset.
func (w *transactions) bounds(ctx context.Context, topic string) (bounds []model.TxnBounds, err error) {
	var partitions []protocol.PartitionOffsets
	call, err := w.Call(func() (err error) {
		partitions, err = w.admin.offsets(ctx, topic, protocol.End)
		return err
	})
	if err != nil {
		return nil, err
	}
	info, err := w.admin.DescribeTopic(ctx, topic)
	if err != nil {
		return nil, err
	}
	for _, p := range partitions {
		described := info.Partitions[p.Partition]
		if described.State != protocol.PartitionOK {
			return nil, fmt.Errorf("%s/%d is %v", topic, p.Partition, described.State)
		}
		at := model.TopicPartition{Topic: topic, Partition: p.Partition}
		bounds = append(bounds, model.TxnBounds{Call: call, TopicPartition: at, First: p.Start, Stable: p.End, Visible: described.End})
		w.Note(w.admin.Name, "finds %v from %d, stable to %d, visible to %d", at, p.Start, p.End, described.End)
	}
	return bounds, nil
}

func (w *transactions) lookAtPositions(ctx context.Context, rng *rand.Rand) {
	group := OneOf(rng, clerksGroup, auditorGroup)
	var offsets map[uint32]uint64
	call, err := w.Call(func() (err error) {
		offsets, err = w.admin.committed(ctx, group, paymentsTopic)
		return err
	})
	w.Note(w.admin.Name, "finds group %s at %v, error %v", group, offsets, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	for partition, offset := range offsets {
		at := model.TxnOffset{Group: group, TopicPartition: model.TopicPartition{Topic: paymentsTopic, Partition: partition}, Offset: offset}
		w.history.Positions = append(w.history.Positions, model.TxnPosition{Call: call, TxnOffset: at})
	}
}
