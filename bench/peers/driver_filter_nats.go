package main

import (
	"context"
	"fmt"
	"iter"
	"strconv"
	"time"

	natsclient "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/millrace-mq/millrace/internal/testenv/freeport"
)

// subjects drives JetStream with a stream for each topic, and a subject for each type of event.
type subjects struct {
	driver // nil: the load selecting needs only create and remove
	addr   string
	batch  int
}

// openSubjects starts NATS with its defaults, with which it acknowledges before fsync.
func (r *run) openSubjects(ctx context.Context, c *contender) error {
	m := maker("nats")
	if m.Missing() {
		return fmt.Errorf("%s is not installed: run .ci/tools bench", m.Binary)
	}
	const host = "127.0.0.1"
	port, err := freeport.Next(host)
	if err != nil {
		return err
	}
	d := subjects{addr: host + ":" + strconv.Itoa(port), batch: c.batch}
	c.driver = d
	c.server, err = startServer(ctx, r.dir, func(ctx context.Context, s *server) error {
		pid, err := s.launch("nats", m.Binary, "--jetstream", "--store_dir", "data", "--addr", host, "--port", strconv.Itoa(port))
		if err != nil {
			return err
		}
		s.brokers = []int{pid}
		s.versions = []string{m.Version()}
		return s.retry(ctx, func() error {
			return d.with(func(jetstream.JetStream) error { return nil })
		})
	})
	return err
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
		_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: topic, Subjects: []string{topic + ".*"}, Storage: jetstream.FileStorage})
		return err
	})
}

func (d subjects) remove(ctx context.Context, topic string) error {
	return d.with(func(js jetstream.JetStream) error { return js.DeleteStream(ctx, topic) })
}

func (d subjects) publishEvents(ctx context.Context, topic string, events iter.Seq2[string, []byte]) error {
	return d.with(func(js jetstream.JetStream) error {
		var answers []jetstream.PubAckFuture
		for name, value := range events {
			answer, err := js.PublishAsync(topic+"."+name, value)
			if err != nil {
				return err
			}
			answers = append(answers, answer)
			if len(answers) < d.batch {
				continue
			}
			if err := awaitAnswers(ctx, answers); err != nil {
				return err
			}
			answers = answers[:0]
		}
		return awaitAnswers(ctx, answers)
	})
}

func awaitAnswers(ctx context.Context, answers []jetstream.PubAckFuture) error {
	for _, answer := range answers {
		select {
		case <-answer.Ok():
		case err := <-answer.Err():
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (d subjects) createFilter(ctx context.Context, topic, eventType string) error {
	config := jetstream.ConsumerConfig{Durable: eventType, FilterSubject: topic + "." + eventType, AckPolicy: jetstream.AckExplicitPolicy}
	return d.with(func(js jetstream.JetStream) error {
		_, err := js.CreateConsumer(ctx, topic, config)
		return err
	})
}

func (d subjects) workFilter(ctx context.Context, topic, eventType string, n int) error {
	subject := topic + "." + eventType
	return d.with(func(js jetstream.JetStream) error {
		consumer, err := js.Consumer(ctx, topic, eventType)
		if err != nil {
			return err
		}
		handling, stop := context.WithCancel(ctx)
		defer stop()
		var failed firstError
		running, err := consumer.Consume(func(m jetstream.Msg) {
			if m.Subject() != subject {
				failed.set(fmt.Errorf("consumer %s has delivered an event of the subject %q", eventType, m.Subject()))
			}
			failed.set(m.Ack())
			n--
			if n == 0 {
				stop()
			}
		})
		if err != nil {
			return err
		}
		defer running.Stop()
		<-handling.Done()
		if err := failed.get(); err != nil {
			return err
		}
		return awaitEmpty(ctx, consumer)
	})
}

// awaitEmpty polls, because JetStream does not answer an acknowledgement.
func awaitEmpty(ctx context.Context, consumer jetstream.Consumer) error {
	for {
		info, err := consumer.Info(ctx)
		if err != nil || info.NumAckPending == 0 && info.NumPending == 0 {
			return err
		}
		time.Sleep(5 * time.Millisecond)
	}
}
