package client_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

var errVetoed = errors.New("vetoed")

// outcomeLog has the outcomes that AfterSend has reported.
type outcomeLog struct {
	mu   sync.Mutex
	acks []client.Ack
	errs []error
}

func (l *outcomeLog) add(ack client.Ack, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acks, l.errs = append(l.acks, ack), append(l.errs, err)
}

// expect requires exactly these outcomes since the last call.
func (l *outcomeLog) expect(t *testing.T, want ...error) []client.Ack {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	require.Len(t, l.errs, len(want))
	for i := range want {
		require.ErrorIs(t, l.errs[i], want[i])
	}
	acks := l.acks
	l.acks, l.errs = nil, nil
	return acks
}

// observedClient has the topic t. A second interceptor refuses the topic vetoed.
func observedClient(t *testing.T) (*client.Client, *client.Producer, *outcomeLog) {
	log := &outcomeLog{}
	veto := func(topic string) error {
		if topic == "vetoed" {
			return errVetoed
		}
		return nil
	}
	c := testenv.Start(t).Client(
		client.InterceptSends(
			func(ctx context.Context, m client.Message) (client.Message, error) {
				client.AfterSend(ctx, log.add)
				return m, nil
			},
			func(_ context.Context, m client.Message) (client.Message, error) { return m, veto(m.Topic) }),
		client.InterceptBatches(func(ctx context.Context, topic string, _ *client.Batch) error {
			client.AfterSend(ctx, log.add)
			return veto(topic)
		}))
	_, err := c.EnsureTopic(t.Context(), "t")
	require.NoError(t, err)
	return c, producer(t, c, client.NoTopicCreation()), log
}

func TestAfterSendSeesEachWayToPublishOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p, log := observedClient(t)
		ctx := t.Context()
		message := func(topic string) client.Message { return client.Message{Topic: topic, Value: []byte("x")} }
		batch := func() *client.Batch {
			var b client.Batch
			require.NoError(t, errors.Join(b.Add(nil, []byte("a")), b.Add(nil, []byte("b"))))
			return &b
		}
		// Each way returns what its sender learns. Without a callback, that includes the result of Flush.
		type callback = func(client.Ack, error)
		withCallback := func(publish func(callback) error) (result error) {
			err := publish(func(_ client.Ack, err error) { result = err })
			require.NoError(t, p.Flush(ctx))
			return errors.Join(err, result)
		}
		ways := map[string]func(topic string) error{
			"Send": func(topic string) error {
				_, err := p.Send(ctx, message(topic))
				return err
			},
			"SendBatch": func(topic string) error {
				_, err := p.SendBatch(ctx, topic, 0, batch())
				return err
			},
			"Async": func(topic string) error {
				return withCallback(func(done callback) error { return p.Async(message(topic), done) })
			},
			"AsyncBatch": func(topic string) error {
				return withCallback(func(done callback) error { return p.AsyncBatch(topic, 0, batch(), done) })
			},
			"Async, Flush": func(topic string) error {
				return errors.Join(p.Async(message(topic), nil), p.Flush(ctx))
			},
			"AsyncBatch, Flush": func(topic string) error {
				return errors.Join(p.AsyncBatch(topic, 0, batch(), nil), p.Flush(ctx))
			},
			"SendAtomic": func(topic string) error { return p.SendAtomic(ctx, message(topic)) },
		}
		outcomes := map[string]error{
			"t": nil, "missing": protocol.UnknownTopic, "vetoed": errVetoed, "b a d": protocol.BadName,
		}
		for name, publish := range ways {
			for topic, want := range outcomes {
				require.ErrorIs(t, publish(topic), want, "%s to %s", name, topic)
				log.expect(t, want)
			}
		}

		ack, err := p.Send(ctx, message("t"))
		require.NoError(t, err)
		require.Equal(t, []client.Ack{ack}, log.expect(t, nil))

		require.ErrorIs(t, p.SendAtomic(ctx, message("t"), message("vetoed"), message("t")), errVetoed)
		log.expect(t, errVetoed, errVetoed) // the third has not entered the interceptors

		ended, cancel := context.WithCancel(ctx)
		cancel()
		_, err = p.Send(ended, message("t"))
		require.ErrorIs(t, err, context.Canceled)
		_, err = p.SendBatch(ended, "t", 0, batch())
		require.ErrorIs(t, err, context.Canceled)
		log.expect(t)

		require.NoError(t, p.Close(ctx))
		require.ErrorIs(t, p.SendAtomic(ctx, message("t")), client.ErrClosed)
		log.expect(t)
		delete(ways, "SendAtomic")
		for name, publish := range ways {
			require.ErrorIs(t, publish("t"), client.ErrClosed, name)
			log.expect(t, client.ErrClosed)
		}
	})
}

func TestAfterSendSeesTransactionsAndEndsOfJobs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, p, log := observedClient(t)
		ctx, m := t.Context(), client.Message{Topic: "t", Value: []byte("x")}
		transactional, err := c.NewTransactionalProducer(ctx, "id")
		require.NoError(t, err)
		tx, err := transactional.Begin(ctx)
		require.NoError(t, err)
		require.NoError(t, tx.Async(m, nil))
		require.NoError(t, tx.Commit(ctx))
		log.expect(t, nil)
		require.ErrorIs(t, tx.Async(m, nil), client.ErrTransactionEnded)
		log.expect(t)
		require.NoError(t, transactional.Close(ctx))

		q, err := c.Queue("t", "q")
		require.NoError(t, err)
		_, err = c.EnsureTopic(ctx, "events")
		require.NoError(t, err)
		for d, err := range q.Deliveries(ctx) {
			require.NoError(t, err)
			event := m
			event.Topic = "events"
			require.NoError(t, d.Emit(ctx, event, event))
			log.expect(t, nil, nil)
			require.Error(t, d.AckAndSendAtomic(ctx, p, m))
			log.expect(t)
			break
		}
	})
}

func TestAfterSendTakesNoPanicForASuccess(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _, log := observedClient(t)
		p, err := c.NewProducer(client.KeyHash(func([]byte) uint32 { panic("no hash") }))
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "t"}) // from now on, the caller's goroutine hashes keys
		require.NoError(t, err)
		log.expect(t, nil)
		require.Panics(t, func() {
			_, _ = p.Send(t.Context(), client.Message{Topic: "t", Key: []byte("k")}) // it does not return
		})
		log.expect(t)
	})
}

func TestRunCronIsMarkedAndNotIntercepted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _, log := observedClient(t)
		_, err := c.PutCron(t.Context(), client.Cron{Topic: "t", Name: "s", Expression: "@yearly"})
		require.NoError(t, err)
		_, err = c.RunCron(t.Context(), "t", "s")
		require.NoError(t, err)
		log.expect(t)
		for r, err := range c.Read(t.Context(), "t", client.From(protocol.Start)) {
			require.NoError(t, err)
			require.Contains(t, r.HeaderList(), client.Header{Name: client.HeaderCronManual, Value: []byte("true")})
			break
		}
	})
}

func TestAfterSendNeedsARunningInterceptor(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var kept context.Context
		keep := func(ctx context.Context, m client.Message) (client.Message, error) {
			kept = ctx
			return m, nil
		}
		c := testenv.Start(t).Client(client.InterceptSends(keep))
		_, err := producer(t, c).Send(t.Context(), client.Message{Topic: "t"})
		require.NoError(t, err)
		require.False(t, client.AfterSend(kept, func(client.Ack, error) {}))
		require.False(t, client.AfterSend(t.Context(), func(client.Ack, error) {}))
	})
}
