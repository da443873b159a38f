package kafkabench

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// driver is a client library, configured for a row.
type driver interface {
	create(ctx context.Context, topic string) error
	remove(ctx context.Context, topic string) error
	producer(ctx context.Context, topic string) (*producer, error)
	// count returns the sum of the end offsets.
	count(ctx context.Context, topic string) (int, error)
	// read passes the first n values to see.
	read(ctx context.Context, topic string, n int, see func(value []byte)) error
}

type producer struct {
	send   func(ctx context.Context, key, value []byte)
	wait   func(ctx context.Context) error
	close  func()
	failed firstError
	sent   int
}

// flush waits for all acknowledgements, and fails if any message did.
func (p *producer) flush(ctx context.Context) error { return cmp.Or(p.wait(ctx), p.failed.get()) }

// firstError collects the errors of callbacks.
type firstError struct{ err atomic.Pointer[error] }

func (f *firstError) set(err error) {
	if err != nil {
		f.err.CompareAndSwap(nil, new(err))
	}
}

func (f *firstError) get() error {
	if err := f.err.Load(); err != nil {
		return *err
	}
	return nil
}

// franz drives Kafka or the gateway with franz-go, which is idempotent and waits for all replicas by default.
type franz struct {
	endpoint
	row   Row
	fsync bool
}

func (f franz) open(options ...kgo.Opt) (*kgo.Client, error) {
	if f.tls != nil {
		options = append(options, kgo.DialTLSConfig(f.tls))
	}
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
	t := kmsg.CreateTopicsRequestTopic{Topic: topic, NumPartitions: int32(f.row.partitions), ReplicationFactor: int16(f.row.Nodes)}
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

func (f franz) producer(_ context.Context, topic string) (*producer, error) {
	codec, linger := kgo.NoCompression(), 5*time.Millisecond // a flush ends the linger
	if f.row.compressed {
		codec = kgo.Lz4Compression()
	}
	if f.row.batch == 1 {
		linger = 0
	}
	options := []kgo.Opt{kgo.ProducerBatchCompression(codec), kgo.ProducerLinger(linger)}
	if f.row.smallBatches {
		options = append(options, kgo.ProducerBatchMaxBytes(16<<10))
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
	return p, nil
}

func (f franz) count(ctx context.Context, topic string) (n int, err error) {
	t := kmsg.ListOffsetsRequestTopic{Topic: topic}
	for i := range f.row.partitions {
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
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			n += int(p.Offset)
			err = cmp.Or(err, kerr.ErrorForCode(p.ErrorCode))
		}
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

// native drives the broker with the Go client's defaults.
type native struct {
	endpoint
	row Row
}

func (m native) open(ctx context.Context) (*client.Client, error) {
	if m.tls != nil {
		return client.Open(ctx, m.addr, client.TLS(m.tls))
	}
	return client.Open(ctx, m.addr)
}

func (m native) with(ctx context.Context, f func(*client.Client) error) error {
	c, err := m.open(ctx)
	if err != nil {
		return err
	}
	return cmp.Or(f(c), c.Close())
}

func (m native) create(ctx context.Context, topic string) error {
	options := []client.TopicOption{client.TopicPartitions(m.row.partitions), client.TopicReplicas(m.row.Nodes)}
	if m.row.compressed {
		options = append(options, client.TopicCompression(protocol.CompressionLZ4))
	}
	return m.with(ctx, func(c *client.Client) error {
		_, err := c.EnsureTopic(ctx, topic, options...)
		return err
	})
}

func (m native) remove(ctx context.Context, topic string) error {
	return m.with(ctx, func(c *client.Client) error { return c.DeleteTopic(ctx, topic) })
}

func (m native) producer(ctx context.Context, topic string) (*producer, error) {
	c, err := m.open(ctx)
	if err != nil {
		return nil, err
	}
	sender, err := c.NewProducer()
	if err != nil {
		return nil, cmp.Or(err, c.Close())
	}
	p := &producer{wait: sender.Flush, close: func() { c.Close() }} // flush has reported any failure
	done := func(_ client.Ack, err error) { p.failed.set(err) }
	p.send = func(_ context.Context, key, value []byte) {
		p.failed.set(sender.Async(client.Message{Topic: topic, Key: key, Value: value}, done))
	}
	return p, nil
}

func (m native) count(ctx context.Context, topic string) (n int, err error) {
	err = m.with(ctx, func(c *client.Client) error {
		partitions, err := c.Offsets(ctx, topic, protocol.End)
		for _, p := range partitions {
			if p.Status != protocol.OK {
				return p.Status
			}
			n += int(p.End)
		}
		return err
	})
	return n, err
}

func (m native) read(ctx context.Context, topic string, n int, see func([]byte)) error {
	return m.with(ctx, func(c *client.Client) error {
		for r, err := range c.Read(ctx, topic, client.MaxRecords(uint64(n))) {
			if err != nil {
				return err
			}
			see(r.Value)
		}
		return nil
	})
}

func (m native) stored(ctx context.Context, topic string) (size int64, err error) {
	err = m.with(ctx, func(c *client.Client) error {
		for t, err := range c.Topics(ctx) {
			if err != nil || t.Name == topic {
				size = int64(t.Bytes)
				return err
			}
		}
		return fmt.Errorf("topic %s is not listed", topic)
	})
	return size, err
}
