package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// pipelineMember is a process that turns orders into invoices, and commits its offsets in the same transaction.
type pipelineMember struct {
	*txnProducer
	session *kgo.GroupTransactSession
	orders  *model.TxnReading
	doomed  atomic.Bool // it is killed when its offsets are pending
}

func (w *txnWorkload) startPipeline() {
	w.pipeline = &model.TxnPipeline{Group: pipelineGroup, Topic: ordersTopic, Complete: true}
	w.history.Pipelines = append(w.history.Pipelines, w.pipeline)
	kind := workload.Pick(w.Choices, "txn.assignor", 85, "range", "cooperative", "custom", "custom", "consumer")
	w.Reach("transactions with the group protocol " + kind)
	for slot := range workload.Pick(w.Choices, "txn.members", 80, 1, 2, 2, 3) {
		name := fmt.Sprint(pipelineGroup, "-", slot)
		w.Go(func(ctx context.Context) {
			rng := w.Rand(name)
			for process := 0; workload.Sleep(ctx, workload.Between(rng, 0, time.Second)); process++ {
				id := name
				if w.On("txn.id_for_each_process", 50) { // as in Kafka Streams; only the group fences its predecessor then
					id = fmt.Sprint(name, ".", process)
				}
				w.newPipelineMember(name, id, kind, rng).run()
			}
		})
	}
}

func (w *txnWorkload) newPipelineMember(name, id, kind string, rng *rand.Rand) *pipelineMember {
	p, options := w.newProducer(id, rng)
	m := &pipelineMember{txnProducer: p, orders: w.addReading(model.TxnReading{Reader: name, Topic: ordersTopic, Unordered: true})}
	options = append(options, w.fetchOptions(false)...)
	p.kafkaClient, m.session = w.gateways.newTransactSession(w.gateways.newClient(name), append(options,
		balanceWith(kind),
		kgo.WithHooks(offsetsHook{m}),
		kgo.ConsumerGroup(pipelineGroup),
		kgo.ConsumeTopics(ordersTopic),
		kgo.SessionTimeout(workload.OneOf(rng, 3*time.Second, 6*time.Second)),
		kgo.RebalanceTimeout(10*time.Second),
		kgo.HeartbeatInterval(time.Second))...)
	return m
}

// offsetsHook kills a doomed member between its offsets and its commit.
type offsetsHook struct{ member *pipelineMember }

// OnBrokerRead implements kgo.HookBrokerRead.
func (h offsetsHook) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if m := h.member; key == kmsg.TxnOffsetCommit.Int16() && m.doomed.Load() {
		m.workload.Reach("member killed with pending offsets")
		m.kill()
	}
}

// run returns when the process has left, was killed or has failed.
func (m *pipelineMember) run() {
	w := m.workload
	defer m.exit()
	if !m.takeOver() {
		return
	}
	end := w.Now() + workload.Between(m.rng, time.Second, 12*time.Second)
	staysForever := !w.On("txn.restart_members", 80)
	killed := m.rng.IntN(2) == 0 && w.On("txn.kill_members", 60)
	for workload.Sleep(m.alive, workload.Between(m.rng, 0, 300*time.Millisecond)) {
		due := !staysForever && w.Loaded() && w.Now() >= end
		if due && !killed {
			m.note("leaves, error %v", m.LeaveGroupContext(m.alive))
			return
		}
		m.doomed.Store(due)
		if inputs := m.read(); len(inputs) > 0 && m.begin() {
			m.transform(inputs)
		}
	}
}

// read returns the next orders.
func (m *pipelineMember) read() (inputs []*model.TxnWrite) {
	w := m.workload
	ctx, cancel := context.WithTimeout(m.alive, time.Second)
	defer cancel()
	records := m.poll(ctx, 1+m.rng.IntN(10), false)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range records {
		read := w.identify(addressOf(r), r.Key, r.Value)
		m.note("reads message %d at %v", read.Number, read.Address)
		m.orders.Reads = append(m.orders.Reads, read)
		if read.Intact {
			inputs = append(inputs, w.history.Writes[read.Number])
		}
	}
	return inputs
}

// transform writes the invoices, and ends the transaction. After an abort, the session reads the orders again.
func (m *pipelineMember) transform(inputs []*model.TxnWrite) {
	w := m.workload
	for _, input := range inputs {
		m.send(invoicesTopic, input)
	}
	workload.Sleep(m.alive, workload.Between(m.rng, 0, workload.OneOf(m.rng, time.Millisecond, 500*time.Millisecond)))
	abort := m.rng.IntN(6) == 0 && w.On("txn.aborts", 90)
	commit := !abort && m.flush()
	m.ending(commit)
	w.mu.Lock()
	m.current.MayAbort = true // after a rebalance
	w.mu.Unlock()
	committed, err := m.session.End(kgo.PreTxnCommitFnContext(m.alive, m.recordOffsets), kgo.TransactionEndTry(commit))
	if commit {
		m.ended(committed, err)
	} else {
		m.note("aborts transaction %d, error %v", m.current.Number, err)
	}
	m.continues(err)
}

func (m *pipelineMember) recordOffsets(q *kmsg.TxnOffsetCommitRequest) error {
	w := m.workload
	w.Reach("transaction with offsets")
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			at := model.TopicPartition{Topic: t.Topic, Partition: uint32(p.Partition)}
			m.note("adds the offset %d of %v in generation %d", p.Offset, at, q.Generation)
			m.current.Offsets = append(m.current.Offsets, model.TxnOffset{Group: pipelineGroup, TopicPartition: at, Offset: uint64(p.Offset)})
		}
	}
	return nil
}

// requirePipelineDone returns an error unless the group has committed all orders.
func (w *txnWorkload) requirePipelineDone(ctx context.Context, orders *model.TxnTopic) error {
	if w.pipeline == nil {
		return nil
	}
	offsets, err := w.positions(ctx, true)
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, read := range orders.Log {
		if offsets[read.Partition] <= read.Offset {
			return fmt.Errorf("the group %s has committed %v, and not message %d at %v", pipelineGroup, offsets, read.Number, read.Address)
		}
	}
	w.pipeline.Committed = offsets
	return nil
}
