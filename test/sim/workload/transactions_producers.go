package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// txnProducer is one life of a process with a transactional producer.
type txnProducer struct {
	*Process
	w        *transactions
	rng      *rand.Rand
	producer *client.TransactionalProducer
	history  *model.TxnProducer
}

// openTxn is a transaction that a producer has begun.
type openTxn struct {
	*client.Transaction
	p       *txnProducer
	history *model.Txn
}

// runProducer starts a process that takes over a transactional ID, and ends it without a goodbye when work returns.
func (w *transactions) runProducer(ctx context.Context, id string, work func(*txnProducer)) {
	h := &model.TxnProducer{ID: id, Timeout: w.timeout, Init: model.Call{Start: w.Now(), End: model.Never}}
	w.locked(func() {
		h.Label = fmt.Sprint(id, ".", len(w.history.Producers))
		w.history.Producers = append(w.history.Producers, h)
	})
	process, err := w.Connect(ctx, h.Label, w.login...)
	if err != nil {
		return
	}
	defer process.Exit()
	p := &txnProducer{Process: process, w: w, rng: w.Rand(h.Label), history: h}
	w.locked(func() { w.producers = append(w.producers, p) })
	defer w.locked(func() {
		w.producers = slices.DeleteFunc(w.producers, func(other *txnProducer) bool { return other == p })
	})

	call, err := w.Call(func() (err error) {
		p.producer, err = p.NewTransactionalProducer(p.Alive, id, client.TransactionTimeout(w.timeout), client.DeliveryTimeout(w.patience))
		return err
	})
	w.Note(p.Name, "takes its ID, error %v", err)
	w.locked(func() {
		h.Init = call
		w.available = w.available || err == nil
	})
	if err != nil {
		p.requireCause("take its ID", err)
		return
	}
	work(p)
}

// requireCause requires that a fault or a newer producer explains an error.
func (p *txnProducer) requireCause(what string, err error) {
	w := p.w
	gaveUp := w.patience <= time.Second || p.Alive.Err() != nil
	explained := gaveUp || errors.Is(err, client.ErrProducerFenced) || !w.Conditions().Calm(w.Now())
	w.Require(explained, "txn/refusal", "%s could not %s: %v", p.Name, what, err)
}

// begin returns nil if the producer cannot go on.
func (p *txnProducer) begin() *openTxn {
	tx, err := p.producer.Begin(p.Alive)
	if err != nil {
		p.w.Note(p.Name, "cannot begin: %v", err)
		p.requireCause("begin", err)
		return nil
	}
	t := &openTxn{Transaction: tx, p: p}
	p.w.locked(func() { t.history = p.w.history.Begin(p.history, p.w.Now()) })
	p.w.Note(p.Name, "begins transaction %d", t.history.Number)
	return t
}

// send publishes a message, and sometimes waits for its answer.
func (t *openTxn) send(m client.Message) *model.TxnWrite {
	if t.p.rng.IntN(3) == 0 {
		return t.sendAndWait(m)
	}
	return t.sendAsync(m)
}

func (t *openTxn) sendAndWait(m client.Message) *model.TxnWrite {
	p := t.p
	write := p.w.number(t.history, &m)
	ack, err := t.Send(p.Alive, m)
	p.w.answer(p.Name, write, ack, err)
	return write
}

func (t *openTxn) sendAsync(m client.Message) *model.TxnWrite {
	p := t.p
	write := p.w.number(t.history, &m)
	done := func(ack client.Ack, err error) { p.w.answer(p.Name, write, ack, err) }
	if err := t.Async(m, done); err != nil {
		done(client.Ack{}, err)
	}
	return write
}

// finish commits most transactions, and aborts the others during the load. It reports Refused for an abort.
func (t *openTxn) finish() model.Outcome {
	if w := t.p.w; w.Loaded() && w.On("transactions.aborts", 85) && t.p.rng.IntN(4) == 0 {
		t.abort()
		return model.Refused
	}
	return t.commit()
}

// abort reports whether it got an answer.
func (t *openTxn) abort() bool {
	p, w := t.p, t.p.w
	w.locked(func() { t.history.Ending = w.Now() })
	err := t.Abort(p.Alive)
	w.Note(p.Name, "aborts transaction %d, error %v", t.history.Number, err)
	if err != nil {
		p.requireCause("abort", err)
	}
	return err == nil
}

// commit sometimes asks again after an unknown outcome.
func (t *openTxn) commit() model.Outcome {
	p, w := t.p, t.p.w
	call := &model.Call{Start: w.Now(), End: model.Never}
	w.locked(func() { t.history.Ending, t.history.Commit = call.Start, call })
	err := t.Commit(p.Alive)
	for errors.Is(err, protocol.UnknownOutcome) && p.rng.IntN(2) == 0 {
		w.Reach("commit of a transaction repeated")
		err = t.Commit(p.Alive)
	}
	w.Note(p.Name, "commits transaction %d of %.4f, error %v", t.history.Number, call.Start.Seconds(), err)
	outcome := model.Unknown
	switch {
	case err == nil:
		outcome = model.Done
	case errors.Is(err, client.ErrTransactionAborted):
		outcome = model.Refused
	default:
		w.Require(errors.Is(err, protocol.UnknownOutcome), "txn/answer", "the commit of %v is neither aborted nor unknown: %v", t.history, err)
	}
	w.Reach("commit of a transaction " + outcome.String())
	lostInput := errors.Is(err, client.ErrFenced) && !errors.Is(err, client.ErrProducerFenced)
	switch {
	case errors.Is(err, client.ErrProducerFenced):
		w.Reach("transaction of a fenced producer")
	case errors.Is(err, protocol.TransactionAborted):
		w.Reach("transaction aborted by its coordinator")
	case lostInput:
		w.Reach("transaction that has lost its input")
	}
	w.locked(func() {
		call.End, call.Outcome = w.Now(), outcome
		t.history.MayAbort = lostInput || w.patience <= time.Second || p.Alive.Err() != nil
	})
	return outcome
}

// close ends the producer in order, which aborts t unless that is nil.
func (p *txnProducer) close(t *openTxn) {
	if t != nil {
		p.w.locked(func() { t.history.Ending = p.w.Now() })
	}
	p.w.Note(p.Name, "closes, error %v", p.producer.Close(p.Alive))
}

// startWriters starts the producers that write inputs. Each has an ID of its own, except for the twins.
func (w *transactions) startWriters() {
	var ids []string
	for slot := range Pick(w.Choices, "transactions.writers", 80, 1, 2, 2, 3) {
		id := fmt.Sprint("teller-", slot)
		ids = append(ids, id)
		w.Repeat(id, 700*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
			abandoned := false
			w.runProducer(ctx, id, func(p *txnProducer) { abandoned = p.write(OneOf(rng, 5, 50)) })
			if abandoned && rng.IntN(2) == 0 { // otherwise the successor aborts the transaction
				Sleep(w.loaded, w.timeout+time.Second)
			}
		})
	}
	if w.On("transactions.twins", 50) {
		w.Repeat("twins", 2500*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
			w.runProducer(ctx, OneOf(rng, ids...), func(p *txnProducer) { p.write(2) })
		})
	}
}

// write runs up to n transactions, and reports whether it has left the last one open.
func (p *txnProducer) write(n int) (abandoned bool) {
	w, rng := p.w, p.rng
	for ; n > 0 && w.Loaded() && Sleep(p.Alive, Between(rng, 0, OneOf(rng, 0, 600*time.Millisecond))); n-- {
		if !w.mayWrite() {
			continue
		}
		t := p.begin()
		if t == nil {
			break
		}
		for range OneOf(rng, 1, 2, 3, 8) {
			t.send(w.newInput(rng, OneOf(rng, paymentsTopic, balancesTopic)))
			Sleep(p.Alive, Between(rng, 0, OneOf(rng, 0, 0, 150*time.Millisecond)))
		}
		switch choice := rng.IntN(25); {
		case choice == 0 && w.On("transactions.abandoned", 60):
			w.Note(p.Name, "abandons transaction %d", t.history.Number)
			w.Reach("transaction abandoned")
			return true
		case choice == 1:
			p.close(t)
			return false
		case choice < 4 && w.On("transactions.slow", 60):
			Sleep(p.Alive, Between(rng, 0, w.timeout+3*time.Second))
		case choice >= 21 && w.Fault("transactions.late_requests", 60):
			t.endWithLateRequests()
			continue
		}
		t.finish()
	}
	p.close(nil)
	return false
}

// startClientFaults kills the producers' processes, and disturbs their connections.
func (w *transactions) startClientFaults() {
	anyProducer := func(name string, percent int, step func(context.Context, *rand.Rand, *txnProducer)) {
		if !w.Fault(name, percent) {
			return
		}
		w.Repeat(name, 1500*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
			var running []*txnProducer
			w.locked(func() { running = slices.Clone(w.producers) })
			if len(running) > 0 {
				step(ctx, rng, OneOf(rng, running...))
			}
		})
	}
	anyProducer("transactions.kills", 40, func(_ context.Context, _ *rand.Rand, p *txnProducer) { p.Kill() })
	anyProducer("transactions.network", 50, func(ctx context.Context, rng *rand.Rand, p *txnProducer) { p.troubleNetwork(ctx, rng) })
}
