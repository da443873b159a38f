package main

import (
	"cmp"
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// franz drives Kafka or the gateway with franz-go, which is idempotent and waits for all replicas by default.
type franz struct {
	endpoint
	workload workload
	fsync    bool
}

func (f franz) open(options ...kgo.Opt) (*kgo.Client, error) {
	if f.tls != nil {
		options = append(options, kgo.DialTLSConfig(f.tls))
	}
	if f.password != "" {
		options = append(options, kgo.SASL(scram.Auth{User: user, Pass: f.password}.AsSha256Mechanism()))
	}
	if f.link != nil {
		options = append(options, kgo.Dialer(f.link.DialContext))
	}
	// Otherwise clients disconnect during the other sides' turns, and log in again during their own.
	options = append(options, kgo.ConnIdleTimeout(10*time.Minute))
	// Kafka's nodes learn of a topic after its creation is confirmed.
	return kgo.NewClient(append(options, kgo.SeedBrokers(f.addr), kgo.MetadataMinAge(50*time.Millisecond), kgo.UnknownTopicRetries(-1),
		kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }))...)
}

// ask sends one request on a new connection.
func ask[R kmsg.Response](ctx context.Context, f franz, send func(context.Context, kmsg.Requestor) (R, error)) (response R, err error) {
	c, err := f.open()
	if err != nil {
		return response, err
	}
	defer c.Close()
	return send(ctx, c)
}

func (f franz) create(ctx context.Context, topic string) error {
	t := kmsg.CreateTopicsRequestTopic{Topic: topic, NumPartitions: int32(f.workload.partitions), ReplicationFactor: int16(f.workload.nodes)}
	if f.fsync {
		t.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "flush.messages", Value: new("1")}}
	}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, t)
	response, err := ask(ctx, f, request.RequestWith)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func (f franz) remove(ctx context.Context, topic string) error {
	request := kmsg.NewPtrDeleteTopicsRequest()
	request.TopicNames = []string{topic}
	request.Topics = []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}
	response, err := ask(ctx, f, request.RequestWith)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func (f franz) producer(_ context.Context, topic string, index int) (*producer, error) {
	codec, linger := kgo.NoCompression(), 5*time.Millisecond // a flush ends the linger
	if f.workload.lz4 {
		codec = kgo.Lz4Compression()
	}
	if f.workload.batch == 1 {
		linger = 0
	}
	options := []kgo.Opt{kgo.ProducerBatchCompression(codec), kgo.ProducerLinger(linger)}
	if f.workload.transactional {
		options = append(options, transactionalID(topic, index))
	}
	c, err := f.open(options...)
	if err != nil {
		return nil, err
	}
	p := &producer{wait: c.Flush, close: c.Close}
	done := func(_ *kgo.Record, err error) { p.failed.set(err) }
	p.send = func(ctx context.Context, key, value []byte) {
		c.Produce(ctx, &kgo.Record{Topic: topic, Key: key, Value: value}, done)
	}
	if f.workload.transactional {
		inTransactions(p, c)
	}
	return p, nil
}

func (f franz) count(ctx context.Context, topic string) (n int, err error) {
	t := kmsg.ListOffsetsRequestTopic{Topic: topic}
	for i := range f.workload.partitions {
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition, p.Timestamp = int32(i), -1 // the end
		t.Partitions = append(t.Partitions, p)
	}
	request := kmsg.NewPtrListOffsetsRequest()
	request.Topics = append(request.Topics, t)
	response, err := ask(ctx, f, request.RequestWith)
	if err != nil {
		return 0, err
	}
	ends := map[int32]int64{}
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			n += int(p.Offset)
			err = cmp.Or(err, kerr.ErrorForCode(p.ErrorCode))
			if p.Offset > 0 {
				ends[p.Partition] = p.Offset
			}
		}
	}
	if err == nil && f.workload.transactional {
		return f.countCommitted(ctx, topic, ends)
	}
	return n, err
}

func (f franz) read(ctx context.Context, topic string, n int, see func([]byte)) error {
	c, err := f.open(kgo.ConsumeTopics(topic))
	if err != nil {
		return err
	}
	defer func() { go c.Close() }() // closing can wait for a pending fetch, which is no part of the measurement
	for n > 0 {
		fetches := c.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		fetches.EachRecord(func(r *kgo.Record) { see(r.Value) })
		n -= fetches.NumRecords()
	}
	return nil
}
