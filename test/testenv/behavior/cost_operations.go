package behavior

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// operation is something whose cost is measured. The work that prepare returns must grow with meter.messages.
type operation struct {
	name    string
	needs   Feature // empty = none
	prepare func(*meter) (work func())
}

// operations share their brokers, so those that add messages come last.
var operations = []operation{
	{"follow", Streams, func(m *meter) func() {
		return func() {
			m.untilAll(func(ctx context.Context, count func()) error {
				return m.in.Driver.Follow(ctx, m.at, func(Record) { count() })
			})
		}
	}},
	{"pages", Streams, func(m *meter) func() {
		return func() {
			for left, position := m.messages, ""; left > 0; {
				records, next, err := m.in.Driver.Resume(m.Context(), m.at, position, min(left, 100))
				m.ok(err)
				require.NotEmpty(m, records)
				left, position = left-len(records), next
			}
		}
	}},
	{"describe", Administering, func(m *meter) func() {
		m.newQueue()
		return m.calls(func(int) error {
			_, err := m.administrator().DescribeQueue(m.Context(), m.at, m.named("q"))
			return err
		})
	}},
	{"purge", Purging, func(m *meter) func() {
		m.newQueue()
		return func() {
			_, err := m.in.Driver.Purge(m.Context(), m.at, m.named("q"))
			m.ok(err)
		}
	}},
	{"work", Queues, func(m *meter) func() { return m.workAll(Worker{Slots: 10}) }},
	{"sets", Sets, func(m *meter) func() {
		return m.workAll(Worker{Slots: 1, SetSize: 100, SetWait: 10 * time.Millisecond})
	}},
	{"status", Statuses, func(m *meter) func() {
		m.settleAll(nil)
		return m.calls(func(i int) error {
			job := Receipt{Partition: uint32(i % m.partitions), Offset: uint64(i / m.partitions)}
			_, err := m.in.Status(m.Context(), m.at, Lookup{Receipt: job, Queue: m.named("q")})
			return err
		})
	}},
	{"redrive", Redriving, func(m *meter) func() {
		m.settleAll(client.Dead(errors.New(Reason)))
		const letters = Topic + protocol.DeadLetterSuffix
		m.soon("all dead letters", func() bool { return len(m.stored(letters)) == m.messages })
		return func() { m.ok(m.in.Driver.Redrive(m.Context(), m.at, true)) }
	}},
	{"publish", "", func(m *meter) func() {
		m.newQueue()
		return m.calls(func(i int) error {
			_, err := m.in.Driver.Publish(m.Context(), m.at, Message{Key: fmt.Sprint(i), Value: usualValue})
			return err
		})
	}},
	{"cancel", Cancelling, func(m *meter) func() {
		delayed := map[int]Receipt{}
		m.calls(func(i int) error {
			delayed[i] = m.publish(Message{Key: fmt.Sprint(i), Value: usualValue, Delay: time.Hour})
			return nil
		})()
		return m.calls(func(i int) error {
			_, err := m.in.Driver.Cancel(m.Context(), m.at, delayed[i], false)
			return err
		})
	}},
}

var usualValue = strings.Repeat("x", 100)

// seed stores the messages in the partitions in turn, with the Go client.
func (m *meter) seed(batches bool) {
	var options []client.ProducerOption
	if batches {
		options = append(options, client.Linger(time.Second))
	}
	p, err := m.admin.NewProducer(options...)
	m.ok(err)
	for i := range m.messages {
		partition := client.Partition(uint32(i % m.partitions))
		message := client.Message{Topic: Topic, Partition: partition, Value: []byte(usualValue)}
		if batches {
			err = p.Async(message, nil)
		} else {
			_, err = p.Send(m.Context(), message)
		}
		m.ok(err)
	}
	m.ok(p.Close(m.Context()))
}

// calls returns work that makes a call for every tenth message.
func (m *meter) calls(call func(i int) error) func() {
	return func() {
		for i := 0; i < m.messages; i += 10 {
			m.ok(call(i))
		}
	}
}

// newQueue replaces the queue with one in which all messages are ready.
func (m *meter) newQueue() {
	err := m.admin.DeleteSubscription(m.Context(), Topic, m.named("q"))
	if !errors.Is(err, protocol.UnknownSubscription) {
		m.ok(err)
	}
	m.queue("q")
}

// untilAll stops run once it has counted all messages.
func (m *meter) untilAll(run func(ctx context.Context, count func()) error) {
	ctx, cancel := context.WithTimeout(m.Context(), 10*time.Minute)
	defer cancel()
	var counted atomic.Int64
	m.ok(run(ctx, func() {
		if counted.Add(1) == int64(m.messages) {
			cancel()
		}
	}))
	require.GreaterOrEqual(m, counted.Load(), int64(m.messages))
}

// workAll returns work that acknowledges all messages of a new queue through the driver.
func (m *meter) workAll(w Worker) func() {
	m.newQueue()
	w.Queue, w.Drain = m.named("q"), patience
	return func() {
		m.untilAll(func(ctx context.Context, count func()) error {
			w.Start = func(Job) Step { count(); return Step{} }
			return m.in.Driver.Work(ctx, m.at, w)
		})
	}
}

// settleAll gives all messages of a new queue this outcome, with the Go client.
func (m *meter) settleAll(outcome error) {
	m.newQueue()
	q, err := m.admin.Queue(Topic, m.named("q"))
	m.ok(err)
	m.untilAll(func(ctx context.Context, count func()) error {
		return q.Work(ctx, 100, func(context.Context, *client.Delivery) error { count(); return outcome })
	})
}
