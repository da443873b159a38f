package sim

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// Producers write to both topics, and the members of pipelineGroup turn each order into an invoice.
const (
	ordersTopic   = "orders"
	invoicesTopic = "invoices"
	pipelineGroup = "billing"
)

// txnWorkload is two topics with transactional producers, a group that copies one into the other, and readers.
type txnWorkload struct {
	*workload.Env
	gateways   *gateways
	native     *workload.Process
	inspector  *kafkaClient
	partitions map[string]int // by topic

	mu       sync.Mutex // guards what follows, and the fields of the producers that say so
	history  model.Transactions
	values   [][]byte       // by number
	latest   []*txnProducer // the newest process of each transactional ID
	pipeline *model.TxnPipeline
}

func newTransactions(e *workload.Env) workload.Workload {
	return &txnWorkload{Env: e, partitions: map[string]int{}}
}

// Start implements Workload.
func (w *txnWorkload) Start(ctx context.Context) (err error) {
	if w.gateways, err = startGateways(w.Env, "txn", 9292, newKafkaServer); err != nil {
		return err
	}
	w.gateways.beforeWrite = w.holdEnd
	w.inspector = w.gateways.newKafkaClient(w.gateways.newClient("txn-admin"))
	if w.native, err = w.Connect(ctx, "txn-native"); err != nil {
		return err
	}
	for _, name := range []string{ordersTopic, invoicesTopic} {
		if err := w.createTopic(ctx, name); err != nil {
			return err
		}
	}
	if w.On("txn.share_group", 40) {
		if err := w.startShareReader(ctx); err != nil {
			return err
		}
	}
	w.startReader("committed", false)
	if w.On("txn.read_uncommitted", 50) {
		w.startReader("uncommitted", true)
	}
	for slot := range workload.Pick(w.Choices, "txn.producers", 70, 1, 2, 2, 3) {
		w.startProducer(fmt.Sprint("shop-", slot))
	}
	if w.On("txn.plain_producer", 50) {
		w.startPlainProducer()
	}
	if w.On("txn.pipeline", 70) {
		w.startPipeline()
	}
	w.startInspections()
	w.gateways.startFaults()
	return nil
}

func (w *txnWorkload) createTopic(ctx context.Context, name string) error {
	settings := w.TopicSettings(name)
	settings.Maybe("partitions", 75, "2", "3")
	topic := &model.TxnTopic{Name: name}
	if name == invoicesTopic && settings.Maybe("cleanup", 25, "compact") {
		topic.Compacted = true
		settings.Set("max_compaction_lag", "2s")
	}
	w.partitions[name] = settings.Get("partitions")
	w.history.Topics = append(w.history.Topics, topic)
	return settings.CreateTopic(ctx, w.native)
}

// identify describes a message that a client has read. The caller holds mu.
func (w *txnWorkload) identify(at model.Address, key, value []byte) model.TxnRead {
	digits, _, _ := bytes.Cut(value, []byte(" "))
	number, err := strconv.Atoi(string(digits))
	known := err == nil && number >= 0 && number < len(w.values)
	intact := known && bytes.Equal(value, w.values[number]) && string(key) == w.history.Writes[number].Key
	return model.TxnRead{Address: at, Number: number, Intact: intact, At: w.Now()}
}

func addressOf(r *kgo.Record) model.Address {
	return model.Address{Partition: uint32(r.Partition), Offset: uint64(r.Offset)}
}

// Drain implements Workload.
func (w *txnWorkload) Drain(ctx context.Context) error {
	return workload.Eventually(ctx, func() error { return w.readFinalState(ctx) })
}

// Check implements Workload.
func (w *txnWorkload) Check(ctx context.Context) error {
	if err := w.Drain(ctx); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Conditions = w.Conditions()
	w.Report(w.history.Check())
	return nil
}

// readFinalState returns an error while a transaction is open, or the pipeline or a reader is behind.
func (w *txnWorkload) readFinalState(ctx context.Context) error {
	if err := w.requireNoneOpen(ctx); err != nil {
		return err
	}
	orders, invoices := w.history.Topics[0], w.history.Topics[1]
	if err := w.readTopic(ctx, orders); err != nil {
		return err
	}
	if err := w.requirePipelineDone(ctx, orders); err != nil {
		return err
	}
	if err := w.readTopic(ctx, invoices); err != nil { // the pipeline has written all that it will commit
		return err
	}
	return w.requireAllRead()
}

// readTopic reads the committed messages with the native client. It returns an error unless they reach the topic's end.
func (w *txnWorkload) readTopic(ctx context.Context, topic *model.TxnTopic) error {
	var bounds []model.TxnBounds
	for n := range uint32(w.partitions[topic.Name]) {
		b, err := w.bounds(ctx, model.TopicPartition{Topic: topic.Name, Partition: n})
		if err != nil {
			return err
		}
		if b.Stable != b.Visible {
			return fmt.Errorf("the stable offset of %v is %d, and its end %d", b.TopicPartition, b.Stable, b.Visible)
		}
		bounds = append(bounds, b)
	}
	var log []model.TxnRead
	err := w.native.ReadAll(ctx, topic.Name, func(r *client.Record) {
		w.mu.Lock()
		defer w.mu.Unlock()
		log = append(log, w.identify(model.Address{Partition: r.Partition, Offset: r.Offset}, r.Key, r.Value))
	})
	if err != nil {
		return fmt.Errorf("read %s: %w", topic.Name, err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	topic.Log, topic.Bounds = log, bounds
	return nil
}
