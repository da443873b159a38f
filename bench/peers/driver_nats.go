package main

import (
	"context"
	"strconv"

	natsclient "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"

	"github.com/millrace-mq/millrace/bench/peers/peer"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
)

// subjects drives JetStream with a stream for each topic.
type subjects struct {
	addr string
	fast bool // producers use fast batch publishing, and not an acknowledgement for each message
}

func openJetStream(fast bool) func(*run, context.Context, *contender) error {
	return func(r *run, ctx context.Context, c *contender) error {
		addr, err := r.startNATS(ctx, c)
		c.driver = subjects{addr: addr, fast: fast}
		return err
	}
}

// startNATS starts NATS with its defaults, with which JetStream acknowledges before fsync.
func (r *run) startNATS(ctx context.Context, c *contender) (addr string, err error) {
	version, err := installedVersion(peer.NATS)
	if err != nil {
		return "", err
	}
	const host = "127.0.0.1"
	port, err := freeport.Next(host)
	if err != nil {
		return "", err
	}
	addr = host + ":" + strconv.Itoa(port)
	c.server, err = startServer(ctx, r.dir, func(ctx context.Context, s *server) error {
		pid, err := s.launch("nats", "nats-server", "--jetstream", "--store_dir", "data", "--addr", host, "--port", strconv.Itoa(port))
		if err != nil {
			return err
		}
		s.brokers = []int{pid}
		s.versions = []string{version}
		return s.retry(ctx, func() error {
			return subjects{addr: addr}.with(func(jetstream.JetStream) error { return nil })
		})
	})
	return addr, err
}

func (d subjects) with(f func(jetstream.JetStream) error) error {
	conn, err := natsclient.Connect(d.addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	return f(js)
}

func (d subjects) create(ctx context.Context, topic string) error {
	return d.with(func(js jetstream.JetStream) error {
		config := jetstream.StreamConfig{Name: topic, Subjects: []string{topic}, Storage: jetstream.FileStorage, AllowBatchPublish: d.fast}
		_, err := js.CreateStream(ctx, config)
		return err
	})
}

func (d subjects) remove(ctx context.Context, topic string) error {
	return d.with(func(js jetstream.JetStream) error { return js.DeleteStream(ctx, topic) })
}

func (d subjects) producer(_ context.Context, topic string, _ int) (*producer, error) {
	conn, err := natsclient.Connect(d.addr)
	if err != nil {
		return nil, err
	}
	p := &producer{close: conn.Close}
	failed := func(_ jetstream.JetStream, _ *natsclient.Msg, err error) { p.failed.set(err) }
	js, err := jetstream.New(conn, jetstream.WithPublishAsyncErrHandler(failed))
	if err != nil {
		conn.Close()
		return nil, err
	}
	if d.fast {
		publishFast(p, js, topic)
		return p, nil
	}
	p.send = func(_ context.Context, _, value []byte) {
		_, err := js.PublishAsync(topic, value, jetstream.WithStallWait(patience))
		p.failed.set(err)
	}
	p.wait = func(ctx context.Context) error { return awaitClosed(ctx, js.PublishAsyncComplete()) }
	return p, nil
}

// fastFlow lets 4,000 messages wait for their acknowledgement, as PublishAsync does. The default is 200.
var fastFlow = jetstreamext.FastPublishFlowControl{Flow: 1000, MaxOutstandingAcks: 4, AckTimeout: patience}

// publishFast makes p send the messages between two waits as one fast batch.
func publishFast(p *producer, js jetstream.JetStream, subject string) {
	var batch jetstreamext.FastPublisher
	p.send = func(_ context.Context, _, value []byte) {
		var err error
		if batch == nil {
			batch, err = jetstreamext.NewFastPublisher(js, fastFlow, jetstreamext.WithFastPublisherErrorHandler(p.failed.set))
		}
		if err == nil {
			_, err = batch.Add(subject, value)
		}
		p.failed.set(err)
	}
	p.wait = func(ctx context.Context) error {
		if batch == nil {
			return nil
		}
		_, err := batch.Close(ctx)
		batch = nil
		return err
	}
}

func awaitClosed(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (d subjects) count(ctx context.Context, topic string) (n int, err error) {
	err = d.with(func(js jetstream.JetStream) error {
		stream, err := js.Stream(ctx, topic)
		if err == nil {
			n = int(stream.CachedInfo().State.Msgs)
		}
		return err
	})
	return n, err
}

// read uses an ordered consumer, which needs no acknowledgements.
func (d subjects) read(ctx context.Context, topic string, n int, see func([]byte)) error {
	return d.with(func(js jetstream.JetStream) error {
		consumer, err := js.OrderedConsumer(ctx, topic, jetstream.OrderedConsumerConfig{})
		if err != nil {
			return err
		}
		handle, done := firstValues(n, see)
		running, err := consumer.Consume(func(m jetstream.Msg) { handle(m.Data()) })
		if err != nil {
			return err
		}
		defer running.Stop()
		return awaitClosed(ctx, done)
	})
}

// firstValues returns a handler that passes n values to see, and a channel that it then closes.
func firstValues(n int, see func([]byte)) (func([]byte), <-chan struct{}) {
	done := make(chan struct{})
	handle := func(value []byte) {
		if n == 0 {
			return
		}
		see(value)
		n--
		if n == 0 {
			close(done)
		}
	}
	return handle, done
}

// core drives NATS without JetStream, which stores nothing and acknowledges nothing.
type core struct {
	topicless
	addr  string
	ready chan struct{}
}

func (r *run) openCore(ctx context.Context, c *contender) error {
	addr, err := r.startNATS(ctx, c)
	c.driver = core{addr: addr, ready: make(chan struct{}, 1)}
	return err
}

func (d core) subscribed() <-chan struct{} { return d.ready }

func (d core) producer(_ context.Context, topic string, _ int) (*producer, error) {
	conn, err := natsclient.Connect(d.addr)
	if err != nil {
		return nil, err
	}
	p := &producer{wait: conn.FlushWithContext, close: conn.Close}
	p.send = func(_ context.Context, _, value []byte) { p.failed.set(conn.Publish(topic, value)) }
	return p, nil
}

func (d core) read(ctx context.Context, topic string, n int, see func([]byte)) error {
	conn, err := natsclient.Connect(d.addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	handle, done := firstValues(n, see)
	if _, err := conn.Subscribe(topic, func(m *natsclient.Msg) { handle(m.Data) }); err != nil {
		return err
	}
	if err := conn.Flush(); err != nil {
		return err
	}
	d.ready <- struct{}{}
	return awaitClosed(ctx, done)
}
