package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	rules "github.com/millrace-mq/millrace/gateway/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// kafkaWorkload is a topic with idempotent producers, a reader of all partitions, and consumer groups.
type kafkaWorkload struct {
	topic
	history  rules.Stream
	groups   []*consumerGroup
	filtered *filteredQueue // nil = none

	alwaysConverts bool // the topic's settings rule out unchanged batches for the whole run
}

func newKafka(e *workload.Env) workload.Workload {
	return &kafkaWorkload{topic: topic{Env: e, name: "kafka", keys: 12}}
}

// Start implements Workload.
func (w *kafkaWorkload) Start(ctx context.Context) error {
	settings := w.TopicSettings(w.name)
	w.largeRecords = w.On("kafka.large_records", 25)
	if w.largeRecords {
		settings.Set("max_message_bytes", "16KiB")
	}
	if err := w.create(ctx, 9092, settings); err != nil {
		return err
	}
	w.alwaysConverts = settings.Get("compress") != 0
	w.largeBatches = w.wantsLargeBatches()
	// Four small producers share a connection to a standalone broker.
	producers := workload.Pick(w.Choices, "kafka.producers", 70, 1, 2, 2, 5)
	w.startProducers(producers, time.Duration(producers)*200*time.Millisecond)
	w.startReader()
	if w.On("kafka.list_offsets", 60) {
		w.Repeat("list offsets", 600*time.Millisecond, w.listOffset)
	}
	if w.On("kafka.classic_group", 70) {
		w.startGroup("classic", workload.Pick(w.Choices, "kafka.assignor", 85, "range", "roundrobin", "sticky", "cooperative", "custom", "custom"))
	}
	if w.On("kafka.consumer_group", 55) {
		w.startGroup("consumer", workload.Pick(w.Choices, "kafka.protocol", 30, "consumer", "mixed"))
	}
	if w.On("kafka.commits_beyond_the_end", 60) {
		w.Repeat("commits beyond the end", time.Second, w.commitBeyondTheEnd)
	}
	if w.On("kafka.filtered_queue", 40) {
		if err := w.startFilteredQueue(ctx); err != nil {
			return err
		}
	}
	w.startConversionChanges()
	w.gateways.startFaults()
	return nil
}

// fetchOptions returns the options of a consumer.
func (w *kafkaWorkload) fetchOptions() []kgo.Opt {
	options := []kgo.Opt{
		kgo.FetchMaxWait(2 * time.Second),
		kgo.FetchMaxPartitionBytes(workload.Pick[int32](w.Choices, "kafka.fetch_bytes", 40, 1<<20, 1, 2000)),
		kgo.FetchIsolationLevel(workload.OneOf(w.Rand("isolation"), kgo.ReadUncommitted(), kgo.ReadCommitted())),
		// An offset that a consumer has reached or committed is never out of range.
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()),
		kgo.ConsumeResetOffset(kgo.NoResetOffset()),
	}
	// Under another client's name, franz-go would get no batch from a segment.
	if !w.largeBatches && w.On("kafka.fetch_by_id", 60) {
		// franz-go is offered this version only under the name of a client that needs it. With the minimum, it cannot fall back unnoticed.
		byID := new(kversion.Versions)
		byID.SetMaxKeyVersion(kmsg.Fetch.Int16(), 13)
		options = append(options, kgo.SoftwareNameAndVersion("platformatic-kafka", "1.35.0"), kgo.MinVersions(byID))
		w.Reach("fetch by topic ID")
	}
	return options
}

// poll returns the next records of a consumer.
func (w *kafkaWorkload) poll(ctx context.Context, c *kafkaClient, limit int) []*kgo.Record {
	return c.poll(ctx, limit, w.alwaysConverts)
}

// poll returns the next records. alwaysConverts says that their topic stores no batch unchanged.
func (c *kafkaClient) poll(ctx context.Context, limit int, alwaysConverts bool) []*kgo.Record {
	e := c.network.env
	fetches := c.PollRecords(ctx, limit)
	fetches.EachError(func(_ string, partition int32, err error) {
		if ctx.Err() != nil {
			return
		}
		c.note("partition %d: %v", partition, err)
		fatal := errors.Is(err, kerr.OffsetOutOfRange) || errors.Is(err, kerr.CorruptMessage)
		e.Require(!fatal, "kafka/fetch", "%s cannot read partition %d: %v", c.name, partition, err)
	})
	checkUnchanged(e, fetches, alwaysConverts)
	return fetches.Records()
}

// startReader starts a consumer without a group.
func (w *kafkaWorkload) startReader() {
	reader := w.gateways.newKafkaClient(w.gateways.newClient("reader"), append(w.fetchOptions(), kgo.ConsumeTopics(w.name))...)
	w.Go(func(ctx context.Context) {
		for rng := w.Rand("reader"); workload.Sleep(ctx, workload.Between(rng, 0, 300*time.Millisecond)); {
			records := w.poll(ctx, reader, 0)
			w.mu.Lock()
			for _, r := range records {
				w.history.Read = append(w.history.Read, w.recordOf(r))
			}
			w.mu.Unlock()
		}
	})
}

// listOffset asks for the end of a partition, or for its first record from a time on.
func (w *kafkaWorkload) listOffset(ctx context.Context, rng *rand.Rand) {
	const latest = -1
	partition := kmsg.NewListOffsetsRequestTopicPartition()
	partition.Partition, partition.Timestamp = int32(rng.IntN(w.partitions)), latest
	lookup := rules.Lookup{Partition: uint32(partition.Partition), ByTime: rng.IntN(2) == 0}
	if lookup.ByTime {
		lookup.Time = workload.Between(rng, 0, w.Now()).Truncate(time.Millisecond)
		partition.Timestamp = w.Time(lookup.Time).UnixMilli()
		lookup.Time = w.Since(time.UnixMilli(partition.Timestamp))
	}
	request := kmsg.NewPtrListOffsetsRequest()
	request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: w.name, Partitions: []kmsg.ListOffsetsRequestTopicPartition{partition}}}

	lookup.Start = w.Now()
	response, err := request.RequestWith(ctx, w.inspector)
	if err != nil || len(response.Topics) == 0 || response.Topics[0].Partitions[0].ErrorCode != 0 {
		return
	}
	lookup.End, lookup.Outcome, lookup.Offset = w.Now(), model.Done, response.Topics[0].Partitions[0].Offset
	w.inspector.note("%+v", lookup)
	w.Reach("offset lookup")
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Lookups = append(w.history.Lookups, lookup)
}

// Drain implements Workload.
func (w *kafkaWorkload) Drain(ctx context.Context) error {
	if err := w.flush(ctx); err != nil {
		return err
	}
	if err := workload.Eventually(ctx, func() error { return w.requireAllRead(ctx) }); err != nil {
		return err
	}
	for _, g := range w.groups { // by now, every departed member has a successor
		g.commitAsDeparted(ctx, w.Rand("last stale commit"))
	}
	return nil
}

// requireAllRead returns an error while a consumer is behind.
func (w *kafkaWorkload) requireAllRead(ctx context.Context) error {
	if err := w.readLog(ctx); err != nil {
		return err
	}
	w.mu.Lock()
	read, stored, ends := len(w.history.Read), len(w.log.Stored), w.log.Ends()
	w.mu.Unlock()
	if read < stored {
		return fmt.Errorf("the reader has %d of %d records", read, stored)
	}
	for _, g := range w.groups {
		if err := g.requireCommitted(ctx, ends); err != nil {
			return err
		}
	}
	return w.requireMatchesDelivered()
}

// Check implements Workload.
func (w *kafkaWorkload) Check(ctx context.Context) error {
	if err := workload.Eventually(ctx, func() error { return w.requireAllRead(ctx) }); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.countLateConversions()
	w.Report(w.log.Check())
	w.Report(w.history.Check(&w.log))
	for _, g := range w.groups {
		w.Report(g.history.Check(&w.log, w.Conditions()))
	}
	return nil
}
