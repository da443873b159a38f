package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// native drives the broker with the Go client's defaults.
type native struct {
	endpoint
	workload workload
}

func (m native) open(ctx context.Context) (*client.Client, error) {
	var options []client.Option
	if m.tls != nil {
		options = append(options, client.TLS(m.tls))
	}
	if m.password != "" {
		options = append(options, client.User(user, m.password))
	}
	if m.link != nil {
		options = append(options, client.Dialer(m.link.DialContext))
	}
	return client.Open(ctx, m.addr, options...)
}

func (m native) with(ctx context.Context, f func(*client.Client) error) error {
	c, err := m.open(ctx)
	if err != nil {
		return err
	}
	return cmp.Or(f(c), c.Close())
}

func (m native) create(ctx context.Context, topic string) error {
	options := []client.TopicOption{client.TopicPartitions(m.workload.partitions), client.TopicReplicas(m.workload.nodes)}
	if m.workload.lz4 {
		options = append(options, client.TopicCompression(protocol.CompressionLZ4))
	}
	if m.workload.deflate {
		options = append(options, client.TopicCompress(true))
	}
	return m.with(ctx, func(c *client.Client) error {
		_, err := c.EnsureTopic(ctx, topic, options...)
		return err
	})
}

func (m native) remove(ctx context.Context, topic string) error {
	return m.with(ctx, func(c *client.Client) error { return c.DeleteTopic(ctx, topic) })
}

func (m native) producer(ctx context.Context, topic string, _ int) (*producer, error) {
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

func (m native) work(ctx context.Context, topic string, clients int, handle func()) error {
	return concurrently(clients, func(int) error {
		// The end of a turn must not make a client fail that is still connecting.
		return m.with(context.WithoutCancel(ctx), func(c *client.Client) error {
			q, err := c.Queue(topic, "work", m.workload.queueOptions...)
			if err != nil {
				return err
			}
			return q.Work(ctx, max(1, m.workload.handlers), func(context.Context, *client.Delivery) error {
				handle()
				return nil
			})
		})
	})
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
