package sim

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

func (w *txnWorkload) fetchOptions(uncommitted bool) []kgo.Opt {
	level := kgo.ReadCommitted()
	if uncommitted {
		level = kgo.ReadUncommitted()
	}
	return []kgo.Opt{
		kgo.FetchIsolationLevel(level),
		kgo.FetchMaxWait(2 * time.Second),
		kgo.FetchMaxPartitionBytes(workload.Pick[int32](w.Choices, "txn.fetch_bytes", 40, 1<<20, 1, 2000)),
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()),
		kgo.ConsumeResetOffset(kgo.NoResetOffset()),
	}
}

func (w *txnWorkload) addReading(r model.TxnReading) *model.TxnReading {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Readings = append(w.history.Readings, &r)
	return &r
}

// startReader starts a consumer of both topics without a group.
func (w *txnWorkload) startReader(name string, uncommitted bool) {
	readings := map[string]*model.TxnReading{}
	for _, topic := range []string{ordersTopic, invoicesTopic} {
		readings[topic] = w.addReading(model.TxnReading{Reader: name, Topic: topic, Uncommitted: uncommitted, FromStart: true, Complete: true})
	}
	c := w.gateways.newKafkaClient(w.gateways.newClient(name), append(w.fetchOptions(uncommitted), kgo.ConsumeTopics(ordersTopic, invoicesTopic))...)
	w.Go(func(ctx context.Context) {
		for rng := w.Rand(name); workload.Sleep(ctx, workload.Between(rng, 0, 200*time.Millisecond)); {
			for _, r := range c.poll(ctx, 0, false) {
				w.record(c, readings[r.Topic], r)
			}
		}
	})
}

func (w *txnWorkload) record(c *kafkaClient, reading *model.TxnReading, r *kgo.Record) {
	w.mu.Lock()
	defer w.mu.Unlock()
	read := w.identify(addressOf(r), r.Key, r.Value)
	c.note("reads message %d at %s/%v", read.Number, r.Topic, read.Address)
	reading.Reads = append(reading.Reads, read)
}

// startShareReader starts a share consumer that accepts every order.
func (w *txnWorkload) startShareReader(ctx context.Context) error {
	const group = "packers"
	err := workload.Eventually(ctx, func() error {
		return w.inspector.configureGroup(ctx, group,
			setConfig("share.auto.offset.reset", "earliest"),
			setConfig("share.record.lock.duration.ms", "5000"),
			setConfig("share.delivery.count.limit", "100")) // lost responses must not use up an order's deliveries
	})
	if err != nil {
		return err
	}
	reading := w.addReading(model.TxnReading{Reader: group, Topic: ordersTopic, Unordered: true, Complete: true})
	c := w.gateways.newKafkaClient(w.gateways.newClient(group), kgo.ShareGroup(group), kgo.ConsumeTopics(ordersTopic), kgo.FetchMaxWait(2*time.Second))
	w.Go(func(ctx context.Context) {
		for rng := w.Rand(group); workload.Sleep(ctx, workload.Between(rng, 0, 200*time.Millisecond)); {
			for _, r := range c.PollFetches(ctx).Records() {
				w.Reach("share group reads a transaction")
				w.record(c, reading, r)
				r.Ack(kgo.AckAccept)
			}
		}
	})
	return nil
}

// requireAllRead returns an error while a reader lacks a message of the final logs.
func (w *txnWorkload) requireAllRead() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, topic := range w.history.Topics {
		for _, reading := range w.history.Readings {
			if !reading.Complete || reading.Topic != topic.Name {
				continue
			}
			got := map[int]bool{}
			for _, read := range reading.Reads {
				got[read.Number] = true
			}
			for _, stored := range topic.Log {
				if !got[stored.Number] {
					return fmt.Errorf("%s has not read message %d at %s/%v", reading.Reader, stored.Number, topic.Name, stored.Address)
				}
			}
		}
	}
	return nil
}
