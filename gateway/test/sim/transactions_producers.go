package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// txnProducer is a process with a transactional ID.
type txnProducer struct {
	*kafkaClient
	workload *txnWorkload
	life     *model.TxnProducer
	rng      *rand.Rand

	keepsEpoch bool         // it does not follow KIP-890
	endings    atomic.Int32 // EndTxn requests of the current transaction

	// Guarded by the workload's mu.
	current *model.Txn
	written *kgo.Record // a confirmed record of the current transaction; nil = none

	holdsEnd bool     // the network is to hold the next TXN_END that a gateway sends for it
	lateEnd  *lateEnd // nil = none is held
}

// OnBrokerWrite implements kgo.HookBrokerWrite.
func (p *txnProducer) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == kmsg.EndTxn.Int16() {
		p.endings.Add(1)
	}
}

// newProducer returns a producer that has no client yet, and the options for that.
func (w *txnWorkload) newProducer(id string, rng *rand.Rand) (*txnProducer, []kgo.Opt) {
	p := &txnProducer{workload: w, rng: rng}
	p.life = &model.TxnProducer{ID: id, Timeout: workload.OneOf(rng, 2*time.Second, 5*time.Second, 15*time.Second)}
	options := append(w.producerOptions(rng), kgo.TransactionalID(id), kgo.TransactionTimeout(p.life.Timeout), kgo.WithHooks(p))
	if p.keepsEpoch = rng.IntN(2) == 0 && w.On("txn.without_kip890", 70); p.keepsEpoch {
		versions := kversion.Stable()
		versions.SetMaxKeyVersion(kmsg.Produce.Int16(), 11)
		versions.SetMaxKeyVersion(kmsg.EndTxn.Int16(), 4)
		options = append(options, kgo.MaxVersions(versions))
	}
	return p, options
}

func (w *txnWorkload) producerOptions(rng *rand.Rand) []kgo.Opt {
	return []kgo.Opt{
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		compressWith(workload.OneOf(rng, "none", "snappy", "snappy", "lz4"), rng),
		kgo.ProducerLinger(workload.OneOf(rng, 0, 10*time.Millisecond)),
		kgo.ProduceRequestTimeout(workload.OneOf(rng, time.Second, 10*time.Second)),
		kgo.UnknownTopicRetries(-1),
	}
}

// takeOver initializes the producer's ID. It ends the process and returns false if that fails.
func (p *txnProducer) takeOver() bool {
	w := p.workload
	w.mu.Lock()
	p.life.Label, p.life.Init = fmt.Sprint(p.name, "#", p.number), model.Call{Start: w.Now(), End: model.Never}
	w.history.Producers = append(w.history.Producers, p.life)
	w.latest = append(slices.DeleteFunc(w.latest, func(old *txnProducer) bool { return old.life.ID == p.life.ID }), p)
	w.mu.Unlock()

	_, epoch, err := p.ProducerID(p.alive)
	p.note("is %s with epoch %d of %s, keeps it: %v, timeout %v, error %v", p.life.Label, epoch, p.life.ID, p.keepsEpoch, p.life.Timeout, err)
	if !p.continues(err) {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	p.life.Init.End, p.life.Init.Outcome = w.Now(), model.Done
	return true
}

// continues ends the process after an error.
func (p *txnProducer) continues(err error) bool {
	if err != nil {
		p.checkError(err)
		p.exit()
	}
	return err == nil
}

// checkError requires that an error for which a program cannot be prepared does not occur.
func (p *txnProducer) checkError(err error) {
	code, fromGateway := errors.AsType[*kerr.Error](err)
	if !fromGateway || code.Retriable {
		return
	}
	fenced := code == kerr.ProducerFenced || code == kerr.InvalidProducerEpoch
	notAttempted := code == kerr.OperationNotAttempted // franz-go's own, after an earlier error
	p.workload.Require(fenced || notAttempted, "kafka/transaction-error", "%s got the error %v", p.life.Label, err)
}

// startProducer runs the processes of an ID one after another, except for zombies.
func (w *txnWorkload) startProducer(id string) {
	var p *txnProducer
	w.Repeat(id, 300*time.Millisecond, func(_ context.Context, rng *rand.Rand) {
		if p == nil || p.alive.Err() != nil {
			p = w.runProducer(id, rng)
		}
		if p.alive.Err() == nil {
			p = p.transact()
		}
	})
}

func (w *txnWorkload) runProducer(id string, rng *rand.Rand) *txnProducer {
	p, options := w.newProducer(id, rng)
	p.kafkaClient = w.gateways.newKafkaClient(w.gateways.newClient(id), options...)
	p.takeOver()
	return p
}

// transact runs one transaction, and returns the process that holds the ID afterwards.
func (p *txnProducer) transact() *txnProducer {
	w, rng := p.workload, p.rng
	if !p.begin() {
		return p
	}
	for range 1 + rng.IntN(3) {
		p.sendSome()
		workload.Sleep(p.alive, workload.Between(rng, 0, workload.OneOf(rng, time.Millisecond, 300*time.Millisecond)))
	}
	late := p.planLateEnd()
	switch fate := rng.IntN(16); {
	case late != nil:
		p.endAfter(late)
	case fate < 4 && w.On("txn.aborts", 90):
		p.abort()
	case fate == 4 && w.On("txn.kill_producers", 60):
		w.Reach("transaction abandoned")
		p.kill()
	case fate == 5 && w.On("txn.timeouts", 60) && p.life.Timeout < 10*time.Second:
		w.Reach("transaction timed out")
		workload.Sleep(p.alive, p.life.Timeout+3*time.Second)
		p.resume()
	case fate == 6 && w.On("txn.zombies", 70):
		w.Reach("transaction of a zombie")
		successor := w.runProducer(p.life.ID, rng)
		p.resume()
		p.exit()
		return successor
	case fate == 7 && w.On("txn.late_messages", 70):
		p.writeAfterAbort()
	default:
		p.commit()
	}
	return p
}

// resume goes on with a transaction as if nothing had happened.
func (p *txnProducer) resume() {
	if p.rng.IntN(2) == 0 {
		p.sendSome()
	}
	p.commit()
}

// begin reports whether a transaction has begun.
func (p *txnProducer) begin() bool {
	w := p.workload
	if !p.continues(p.BeginTransaction()) {
		return false
	}
	if p.keepsEpoch {
		w.Reach("transaction without KIP-890")
	} else {
		w.Reach("transaction with KIP-890")
	}
	p.endings.Store(0)
	w.mu.Lock()
	defer w.mu.Unlock()
	p.current, p.written = w.history.Begin(p.life, w.Now()), nil
	p.note("begins transaction %d", p.current.Number)
	return true
}

func (p *txnProducer) sendSome() {
	for range 1 + p.rng.IntN(3) {
		p.send(workload.OneOf(p.rng, ordersTopic, invoicesTopic), nil)
	}
}

// send adds a record to the transaction. input is the order that it is the result of, or nil.
func (p *txnProducer) send(topic string, input *model.TxnWrite) {
	w, t := p.workload, p.current
	w.produce(p.kafkaClient, p.rng, t, topic, input, func(r *kgo.Record, err error) {
		if err != nil {
			p.checkError(err)
			return
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if p.current == t {
			p.written = r
		}
	})
}

// produce sends a record, and does not wait for the answer. t is nil outside a transaction.
func (w *txnWorkload) produce(c *kafkaClient, rng *rand.Rand, t *model.Txn, topic string, input *model.TxnWrite, done func(*kgo.Record, error)) {
	const keys = 12
	key, padding := rng.IntN(keys), variedText(rng)
	w.mu.Lock()
	write := w.history.Write(t, topic, fmt.Sprint("key-", key), w.Now())
	if input != nil {
		write.Input, write.Group = input, pipelineGroup
	}
	value := fmt.Append(nil, write.Number, " ", padding)
	w.values = append(w.values, value)
	w.mu.Unlock()

	record := &kgo.Record{Topic: topic, Partition: int32(key % w.partitions[topic]), Key: []byte(write.Key), Value: value}
	c.Produce(c.alive, record, func(r *kgo.Record, err error) {
		c.note("message %d is at %s/%v, error %v", write.Number, topic, addressOf(r), err)
		if err == nil {
			w.mu.Lock()
			write.End, write.Outcome, write.Address, write.Located = w.Now(), model.Done, addressOf(r), true
			w.mu.Unlock()
		}
		done(r, err)
	})
}

// flush waits for the answers to the transaction's records, and reports whether all were stored.
func (p *txnProducer) flush() bool {
	err := p.Flush(p.alive)
	p.workload.mu.Lock()
	defer p.workload.mu.Unlock()
	return err == nil && !slices.ContainsFunc(p.current.Writes, func(w *model.TxnWrite) bool { return w.Outcome != model.Done })
}

// ending records that the program is about to end its transaction.
func (p *txnProducer) ending(commit bool) {
	w := p.workload
	w.mu.Lock()
	defer w.mu.Unlock()
	p.current.Ending, p.written = w.Now(), nil
	if commit {
		p.current.Commit = &model.Call{Start: w.Now(), End: model.Never}
	}
}

// ended records the answer to a commit.
func (p *txnProducer) ended(committed bool, err error) {
	w := p.workload
	p.note("transaction %d is committed: %v, error %v", p.current.Number, committed, err)
	// A repeated request can be fenced although the first one has committed.
	fencedAtOnce := errors.Is(err, kerr.ProducerFenced) && p.endings.Load() <= 1
	w.mu.Lock()
	defer w.mu.Unlock()
	call := p.current.Commit
	call.End = w.Now()
	switch {
	case committed:
		w.Reach("transaction committed")
		call.Outcome = model.Done
	case err == nil, fencedAtOnce:
		call.Outcome = model.Refused
	}
}

func (p *txnProducer) commit() {
	if !p.flush() {
		p.abort()
		return
	}
	p.ending(true)
	err := p.EndTransaction(p.alive, kgo.TryCommit)
	p.ended(err == nil, err)
	p.continues(err)
}

func (p *txnProducer) abort() {
	p.ending(false)
	err := p.AbortBufferedRecords(p.alive)
	if err == nil {
		err = p.EndTransaction(p.alive, kgo.TryAbort)
	}
	p.note("aborts transaction %d, error %v", p.current.Number, err)
	if p.continues(err) {
		p.workload.Reach("transaction aborted")
	}
}

// startPlainProducer writes between the transactions.
func (w *txnWorkload) startPlainProducer() {
	const name = "plain"
	c := w.gateways.newKafkaClient(w.gateways.newClient(name), w.producerOptions(w.Rand(name+" options"))...)
	w.Repeat(name, 400*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		w.produce(c, rng, nil, workload.OneOf(rng, ordersTopic, invoicesTopic), nil, func(_ *kgo.Record, err error) {
			w.Require(err == nil || c.alive.Err() != nil, "kafka/retriable", "%s gave up on a record: %v", name, err)
		})
		_ = c.Flush(ctx) // it fails only when the run ends
	})
}
