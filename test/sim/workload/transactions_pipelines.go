package workload

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// The groups that turn each payment into one receipt.
const (
	clerksGroup  = "clerks"  // its members share the partitions
	auditorGroup = "auditor" // it has no members; its program reads the partitions itself
)

func (w *transactions) startPipelines() {
	keepRunning := func(id string, work func(*txnProducer)) {
		w.Go(func(ctx context.Context) {
			for rng := w.Rand(id); Sleep(ctx, Between(rng, 100*time.Millisecond, 1500*time.Millisecond)); {
				w.runProducer(ctx, id, work)
			}
		})
	}
	if w.On("transactions.group", 70) {
		w.history.Pipelines = append(w.history.Pipelines, &model.TxnPipeline{Group: clerksGroup, Topic: paymentsTopic})
		for slot := range Pick(w.Choices, "transactions.members", 70, 1, 2, 2, 3) {
			keepRunning(fmt.Sprint("clerk-", slot), (*txnProducer).copyAsMember)
		}
	}
	if !w.On("transactions.own_offsets", 45) {
		return
	}
	w.history.Pipelines = append(w.history.Pipelines, &model.TxnPipeline{Group: auditorGroup, Topic: paymentsTopic})
	keepRunning("auditor", func(p *txnProducer) { p.copyAlone(w.running) })
	if w.On("transactions.twins", 50) {
		w.Repeat("auditor twins", 3*time.Second, func(ctx context.Context, _ *rand.Rand) {
			w.runProducer(ctx, "auditor", func(p *txnProducer) {
				shift, end := context.WithTimeout(ctx, time.Second)
				defer end()
				p.copyAlone(shift)
			})
		})
	}
}

// copyRecord sends the result of a record, and notes the offset that the transaction is to commit.
func (t *openTxn) copyRecord(group string, reading *model.TxnReading, r *client.Record) {
	w := t.p.w
	read := w.record(reading, r)
	w.Note(t.p.Name, "consumes message %d at %v", read.Number, read.Address)
	result := t.send(client.Message{Topic: receiptsTopic, Key: fmt.Append(nil, read.Number), Value: []byte(group)})
	input := model.TopicPartition{Topic: paymentsTopic, Partition: read.Partition}
	w.mu.Lock()
	defer w.mu.Unlock()
	result.Input, result.Group = w.history.Writes[read.Number], group
	others := slices.DeleteFunc(t.history.Offsets, func(o model.TxnOffset) bool { return o.TopicPartition == input })
	t.history.Offsets = append(others, model.TxnOffset{Group: group, TopicPartition: input, Offset: read.Offset + 1})
}

// copyAsMember is the loop of the manual. During the load, it may leave, and consume several batches in one transaction.
func (p *txnProducer) copyAsMember() {
	w, rng := p.w, p.rng
	ctx, leave := context.WithCancel(p.Alive)
	defer leave()
	spans := w.Loaded() && w.On("transactions.several_batches", 40)
	if spans { // its last transaction would wait for another batch
		defer context.AfterFunc(w.loaded, leave)()
	}
	if w.Loaded() && w.On("transactions.leaves", 50) {
		defer time.AfterFunc(Between(rng, time.Second, 8*time.Second), leave).Stop()
	}
	var options []client.GroupOption
	if w.On("transactions.short_sessions", 70) {
		options = append(options, client.SessionTimeout(1500*time.Millisecond))
	}
	group, err := p.JoinGroup(clerksGroup, []string{paymentsTopic}, options...)
	if !w.Require(err == nil, "group/error", "%s cannot join: %v", p.Name, err) {
		return
	}
	reading := w.newReading(&model.TxnReading{Reader: p.Name, Topic: paymentsTopic, Unordered: true})
	var t *openTxn
	for batch, err := range group.Batches(ctx) {
		if err != nil {
			w.Note(p.Name, "stops, error %v", err)
			if ctx.Err() == nil && !errors.Is(err, protocol.UnknownOutcome) {
				p.requireCause("consume", err)
			}
			break
		}
		w.Note(p.Name, "gets %d@%d to %d in epoch %d", batch.Partition(), batch.First(), batch.End(), batch.Epoch())
		if t == nil {
			if t = p.begin(); t == nil {
				break
			}
		}
		for r := range t.Consume(batch) {
			t.copyRecord(clerksGroup, reading, r)
			if w.Loaded() && rng.IntN(8) == 0 {
				break
			}
		}
		Sleep(p.Alive, Between(rng, time.Millisecond, OneOf(rng, 10*time.Millisecond, 200*time.Millisecond)))
		if !spans || rng.IntN(2) == 0 {
			handsOver := w.Loaded() && w.Fault("transactions.handovers", 70) && rng.IntN(4) == 0
			if handsOver { // the next owner comes before the END record
				w.Reach("handover with a pending offset")
				p.delayMarker(batch.Partition(), Between(rng, 500*time.Millisecond, 2*time.Second))
			}
			t.finish()
			t = nil
			if handsOver {
				leave()
			}
		}
	}
	p.close(t)
}

// copyAlone reads the partitions itself. It asks for the group's offsets at its start and after each abort.
func (p *txnProducer) copyAlone(ctx context.Context) {
	defer p.close(nil)
	w := p.w
	reading := w.newReading(&model.TxnReading{Reader: p.Name, Topic: paymentsTopic, Unordered: true})
	var next map[uint32]uint64
	for ctx.Err() == nil && p.Alive.Err() == nil {
		t := p.begin() // first, because it completes an abort that got no answer
		if t == nil {
			return
		}
		var err error
		if next == nil {
			next, err = p.committed(p.Alive, auditorGroup, paymentsTopic)
			w.Note(p.Name, "continues from %v, error %v", next, err)
		}
		if err == nil {
			err = t.copyFrom(next, reading)
		}
		outcome := model.Refused
		if err == nil {
			outcome = t.finish()
		} else {
			t.abort()
		}
		if outcome != model.Done {
			next = nil
		}
		Sleep(p.Alive, Between(p.rng, 0, OneOf(p.rng, 0, time.Second, time.Second)))
	}
}

// copyFrom copies what the partitions have from the given offsets on, and moves those.
func (t *openTxn) copyFrom(next map[uint32]uint64, reading *model.TxnReading) error {
	ctx, cancel := context.WithTimeout(t.p.Alive, operatorPatience)
	defer cancel()
	const most = 20 // from one partition, so that the transaction ends before its timeout
	for _, partition := range slices.Sorted(maps.Keys(next)) {
		from, copied := next[partition], 0
		for r, err := range t.p.Read(ctx, paymentsTopic, client.OfPartition(partition), client.From(protocol.At(from)), client.Until(protocol.End)) {
			if err != nil {
				return err
			}
			next[partition] = r.Offset + 1
			t.copyRecord(auditorGroup, reading, r)
			if copied++; copied == most {
				break
			}
		}
		if copied == 0 {
			continue
		}
		if err := t.CommitOffset(auditorGroup, paymentsTopic, partition, next[partition]); err != nil {
			return err
		}
	}
	return nil
}
