package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// This file has the requests of an operator. Only those that are answered are judged, except for an abort.

var errIncomplete = errors.New("the response lacks what was asked for")

func (w *txnWorkload) startInspections() {
	if w.On("txn.inspections", 70) {
		w.Repeat("txn inspections", 400*time.Millisecond, w.inspect)
	}
	if w.On("txn.operator", 50) {
		w.Repeat("txn operator", 2*time.Second, w.abortAsOperator)
	}
}

func (w *txnWorkload) inspect(ctx context.Context, rng *rand.Rand) {
	var err error
	switch topic := workload.OneOf(rng, ordersTopic, invoicesTopic); rng.IntN(3) {
	case 0:
		_, err = w.bounds(ctx, model.TopicPartition{Topic: topic, Partition: uint32(rng.IntN(w.partitions[topic]))})
	case 1:
		_, err = w.positions(ctx, rng.IntN(3) > 0)
	default:
		err = w.describe(ctx, rng)
	}
	if err != nil {
		w.inspector.note("cannot inspect: %v", err)
	}
}

// bounds asks for the end of a partition at both isolation levels.
func (w *txnWorkload) bounds(ctx context.Context, p model.TopicPartition) (b model.TxnBounds, err error) {
	const readUncommitted, readCommitted = 0, 1
	b.TopicPartition, b.Start = p, w.Now()
	if b.Stable, err = w.endOf(ctx, p, readCommitted); err != nil {
		return b, err
	}
	b.End, b.Outcome = w.Now(), model.Done
	if b.Visible, err = w.endOf(ctx, p, readUncommitted); err != nil {
		return b, err
	}
	w.inspector.note("sees the stable offset %d and the end %d of %v", b.Stable, b.Visible, p)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Bounds = append(w.history.Bounds, b)
	return b, nil
}

func (w *txnWorkload) endOf(ctx context.Context, p model.TopicPartition, level int8) (uint64, error) {
	const latest = -1
	partition := kmsg.NewListOffsetsRequestTopicPartition()
	partition.Partition, partition.Timestamp = int32(p.Partition), latest
	request := kmsg.NewPtrListOffsetsRequest()
	request.IsolationLevel = level
	request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: p.Topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{partition}}}
	response, err := request.RequestWith(ctx, w.inspector)
	if err != nil {
		return 0, err
	}
	if len(response.Topics) == 0 {
		return 0, errIncomplete
	}
	found := response.Topics[0].Partitions[0]
	return uint64(found.Offset), kerr.ErrorForCode(found.ErrorCode)
}

// positions asks for the offsets of the pipeline. It leaves out those that are not stable, if it asks for stable ones.
func (w *txnWorkload) positions(ctx context.Context, stable bool) (map[uint32]uint64, error) {
	start := w.Now()
	offsets, err := w.inspector.groupOffsets(ctx, pipelineGroup, ordersTopic, w.partitions[ordersTopic], stable)
	if err != nil {
		return nil, err
	}
	w.inspector.note("sees the offsets %v of %s, stable: %v", offsets, pipelineGroup, stable)
	w.mu.Lock()
	defer w.mu.Unlock()
	for n, offset := range offsets {
		at := model.TopicPartition{Topic: ordersTopic, Partition: n}
		w.history.Positions = append(w.history.Positions, model.TxnPosition{
			Call:      model.Call{Start: start, End: w.Now(), Outcome: model.Done},
			TxnOffset: model.TxnOffset{Group: pipelineGroup, TopicPartition: at, Offset: offset},
			Stable:    stable,
		})
	}
	return offsets, nil
}

func (w *txnWorkload) requireNoneOpen(ctx context.Context) error {
	request := kmsg.NewPtrListTransactionsRequest()
	request.StateFilters = []string{"Ongoing"}
	response, err := request.RequestWith(ctx, w.inspector)
	if err != nil {
		return err
	}
	if open := response.TransactionStates; len(open) > 0 {
		return fmt.Errorf("the transaction of %s is open", open[0].TransactionalID)
	}
	return kerr.ErrorForCode(response.ErrorCode)
}

// writer returns a producer whose current transaction has a confirmed record, or nil. The caller holds mu.
func (w *txnWorkload) writer(rng *rand.Rand) *txnProducer {
	writers := slices.DeleteFunc(slices.Clone(w.latest), func(p *txnProducer) bool { return p.written == nil })
	if len(writers) == 0 {
		return nil
	}
	return workload.OneOf(rng, writers...)
}

func (w *txnWorkload) describe(ctx context.Context, rng *rand.Rand) error {
	w.mu.Lock()
	p := w.writer(rng)
	w.mu.Unlock()
	if p == nil {
		return nil
	}
	status := model.TxnStatus{Call: model.Call{Start: w.Now()}, ID: p.life.ID, Described: true}
	request := &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{status.ID}}
	response, err := request.RequestWith(ctx, w.inspector)
	if err != nil {
		return err
	}
	if len(response.TransactionStates) == 0 {
		return errIncomplete
	}
	state := response.TransactionStates[0]
	if err := kerr.ErrorForCode(state.ErrorCode); err != nil {
		p.checkError(err)
		return err
	}
	status.End, status.Outcome, status.Open = w.Now(), model.Done, state.State == "Ongoing"
	for _, t := range state.Topics {
		for _, n := range t.Partitions {
			status.Partitions = append(status.Partitions, model.TopicPartition{Topic: t.Topic, Partition: uint32(n)})
		}
	}
	w.inspector.note("sees %s as %s in %v", status.ID, state.State, status.Partitions)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Statuses = append(w.history.Statuses, status)
	return nil
}

// abortAsOperator does what kafka-transactions.sh abort does.
func (w *txnWorkload) abortAsOperator(ctx context.Context, rng *rand.Rand) {
	w.mu.Lock()
	p := w.writer(rng)
	if p == nil {
		w.mu.Unlock()
		return
	}
	r, abort := p.written, &model.TxnAbort{Call: model.Call{Start: w.Now(), End: model.Never}, ID: p.life.ID}
	w.history.Aborts = append(w.history.Aborts, abort)
	w.mu.Unlock()

	request := &kmsg.WriteTxnMarkersRequest{Markers: []kmsg.WriteTxnMarkersRequestMarker{{ProducerID: r.ProducerID, ProducerEpoch: r.ProducerEpoch,
		Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: r.Topic, Partitions: []int32{r.Partition}}}}}}
	response, err := request.RequestWith(ctx, w.inspector)
	if err == nil && len(response.Markers) == 0 {
		err = errIncomplete
	}
	if err == nil {
		err = kerr.ErrorForCode(response.Markers[0].Topics[0].Partitions[0].ErrorCode)
	}
	w.inspector.note("aborts epoch %d of %s, error %v", r.ProducerEpoch, abort.ID, err)
	if err != nil {
		return
	}
	w.Reach("transaction aborted by an operator")
	w.mu.Lock()
	defer w.mu.Unlock()
	abort.End, abort.Outcome = w.Now(), model.Done
}
