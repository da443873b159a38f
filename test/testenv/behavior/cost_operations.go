package behavior

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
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

// operations share their brokers, so those that add messages follow those that count them.
var operations = slices.Concat(readOperations, jobOperations, publishOperations, adminOperations)

var readOperations = []operation{
	{"follow", Streams, func(m *meter) func() { return func() { m.ok(m.replay()) } }},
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
	{"trace", ListTraced, func(m *meter) func() { return m.list(ListTraced, 10, 1) }},
	{"search", ListFound, func(m *meter) func() { return m.list(ListFound, 10, 1) }},
	{"list-waiting", ListWaiting, func(m *meter) func() {
		m.newQueue("waiting")
		return m.list(ListWaiting, 1, m.messages)
	}},
	{"list-matching", ListMatching, func(m *meter) func() {
		m.newQueue("matching")
		return m.list(ListMatching, 1, m.messages/10)
	}},
	{"describe", Administering, func(m *meter) func() {
		m.newQueue("describe")
		return m.calls(func(int) error {
			return errorOf(m.administrator().DescribeQueue(m.Context(), m.at, m.queueName))
		})
	}},
}

var jobOperations = []operation{
	{"purge", Purging, func(m *meter) func() {
		m.newQueue("purge")
		return func() { m.ok(errorOf(m.in.Driver.Purge(m.Context(), m.at, m.queueName))) }
	}},
	{"work", Queues, func(m *meter) func() { return m.consume("work", Load{Deliveries: m.messages}) }},
	{"sets", Sets, func(m *meter) func() { return m.consume("sets", Load{Deliveries: m.messages, SetSize: 100}) }},
	{"filter", Matching, func(m *meter) func() {
		return m.consume("filter", Load{Deliveries: m.messages / 10}, "match="+RareFilter)
	}},
	{"retry", Queues, func(m *meter) func() {
		return m.consume("retry", Load{Deliveries: 2 * m.messages, Step: Step{Result: Fail}}, "backoff_min=0")
	}},
	{"cancel-job", Statuses, func(m *meter) func() {
		m.newQueue("cancel")
		return m.calls(func(i int) error { return m.lookUp(Lookup{Receipt: m.seeded(i), Cancel: true}) })
	}},
	{"status", Statuses, func(m *meter) func() {
		m.settleAll("status", nil)
		return m.calls(func(i int) error { return m.lookUp(Lookup{Receipt: m.seeded(i)}) })
	}},
	{"list-finished", ListFinished, func(m *meter) func() {
		m.settleAll("finished", nil)
		return m.list(ListFinished, 1, m.messages)
	}},
	{"chain", Flows, func(m *meter) func() {
		return m.consume("chain", Load{Deliveries: 2 * m.messages, Step: Step{Then: []string{stepValue}}})
	}},
	{"parts", Flows, func(m *meter) func() {
		const parts, jobsOfAFlow = 8, 10
		step := Step{Batch: &Batch{Parts: slices.Repeat([]string{stepValue}, parts), Callback: stepValue}}
		return m.consume("parts", Load{Deliveries: m.messages / 10 * jobsOfAFlow, Step: step}, "match="+RareFilter)
	}},
	{"list-dead", ListDead, func(m *meter) func() {
		m.killAll("dead")
		return m.list(ListDead, 1, m.messages)
	}},
	{"redrive", Redriving, func(m *meter) func() {
		m.killAll("dead")
		return func() { m.ok(m.in.Driver.Redrive(m.Context(), m.at, true)) }
	}},
	{"redrive-queue", Administering, func(m *meter) func() {
		m.killAll("failed")
		return func() { m.ok(m.administrator().RedriveQueue(m.Context(), m.at, m.queueName)) }
	}},
}

var publishOperations = []operation{
	{"await", Statuses, func(m *meter) func() {
		m.settleAll("await", nil)
		return func() {
			stop := m.background(func(ctx context.Context) error { return m.settle(ctx, func() error { return nil }) })
			m.calls(func(i int) error { return m.lookUp(Lookup{Receipt: m.publish(usual(i)), Wait: patience}) })()
			m.ok(stop())
		}
	}},
	{"publish", "", func(m *meter) func() {
		m.newQueue("publish")
		return m.calls(func(i int) error { return errorOf(m.in.Driver.Publish(m.Context(), m.at, usual(i))) })
	}},
	{"batch", "", func(m *meter) func() { return m.send(m.subject.Batch, 500, usual) }},
	{"batch-ids", IDs, func(m *meter) func() { return m.send(m.subject.Batch, 500, withID("batch")) }},
	{"transactions", Transactions, func(m *meter) func() { return m.send(m.subject.Atomic, 100, usual) }},
	{"status-id", Statuses, func(m *meter) func() {
		message := withID("status")
		m.send(m.subject.Batch, 500, message)()
		return m.calls(func(i int) error { return m.lookUp(Lookup{ID: message(i).ID}) })
	}},
	{"batch-delayed", Delays, func(m *meter) func() { return m.send(m.subject.Batch, 500, delayed) }},
	{"list-delayed", ListDelayed, func(m *meter) func() {
		m.store(true, func(i int) client.Message {
			return client.Message{Partition: m.partitionOf(i), Delay: time.Hour}
		})
		return m.list(ListDelayed, 1, m.messages)
	}},
	{"cancel", Cancelling, func(m *meter) func() {
		receipts := map[int]Receipt{}
		m.calls(func(i int) error {
			receipts[i] = m.publish(delayed(i))
			return nil
		})()
		return m.calls(func(i int) error { return errorOf(m.in.Driver.Cancel(m.Context(), m.at, receipts[i], false)) })
	}},
}

var adminOperations = []operation{
	{"set-topic", Administering, func(m *meter) func() {
		return m.times(m.objects(), func(i int) error {
			settings := TopicSettings{m.partitions, time.Duration(24+i) * time.Hour, uint64(1 + i)}
			return m.administrator().EnsureTopic(m.Context(), m.at, Topic, settings)
		})
	}},
	{"set-queue", Administering, func(m *meter) func() {
		m.newQueue("q")
		return m.times(m.objects(), func(i int) error {
			return m.in.Declare(m.Context(), m.at, Declaration{MaxAttempts: 2 + i%2, Revision: uint64(1 + i)})
		})
	}},
	{"pause", Administering, func(m *meter) func() {
		m.newQueue("pause")
		return m.times(m.objects(), func(int) error {
			m.ok(errorOf(m.administrator().PauseQueue(m.Context(), m.at, m.queueName)))
			return m.administrator().ResumeQueue(m.Context(), m.at, m.queueName)
		})
	}},
	{"list-schedules", Administering, func(m *meter) func() {
		m.putSchedules()
		return m.times(10, func(int) error { return errorOf(m.administrator().Schedules(m.Context(), m.at)) })
	}},
	{"delete-schedules", Administering, func(m *meter) func() {
		m.putSchedules()
		return m.times(m.objects(), func(i int) error {
			return m.administrator().DeleteSchedule(m.Context(), m.at, objectName(i))
		})
	}},
	{"list-queues", ListQueues, func(m *meter) func() {
		for i := range m.objects() {
			m.queue(objectName(i))
		}
		return m.list(ListQueues, 10, m.objects())
	}},
	{"list-topics", ListTopics, func(m *meter) func() {
		m.times(m.objects(), func(i int) error { return errorOf(m.admin.EnsureTopic(m.Context(), objectName(i))) })()
		return m.list(ListTopics, 10, m.objects())
	}},
}

const (
	stepValue = "step" // of the jobs that a flow adds
	setWait   = 10 * time.Millisecond
	// loadLimit ends a reader or worker whose messages do not arrive.
	loadLimit = 2 * time.Minute
)

var usualValue = strings.Repeat("x", 100)

func usual(i int) Message { return Message{Key: fmt.Sprint("k", i), Value: usualValue} }

func delayed(i int) Message {
	message := usual(i)
	message.Delay = 15 * time.Minute // the most that SQS allows
	return message
}

func withID(prefix string) func(int) Message {
	return func(i int) Message { return Message{ID: fmt.Sprint(prefix, i), Value: usualValue} }
}

func errorOf[T any](_ T, err error) error { return err }

// objects is the number of topics, queues or schedules that an operation makes or changes.
func (m *meter) objects() int { return max(1, m.messages/100) }

func objectName(i int) string { return fmt.Sprint("o", i) }

func (m *meter) putSchedules() {
	for i := range m.objects() {
		m.ok(errorOf(m.admin.PutCron(m.Context(), client.Cron{Topic: Topic, Name: objectName(i), Every: time.Hour})))
	}
}

// seed stores the messages in the partitions in turn.
func (m *meter) seed(batches bool) {
	m.store(batches, func(i int) client.Message {
		message := client.Message{Partition: m.partitionOf(i), Key: fmt.Append(nil, i)}
		if i%10 == 0 {
			message.SetHeader(HeaderName, []byte(rare))
		}
		return message
	})
}

func (m *meter) partitionOf(i int) client.PartitionRef {
	return client.Partition(m.seeded(i).Partition)
}

// seeded returns the position of a message of seed.
func (m *meter) seeded(i int) Receipt {
	return Receipt{Partition: uint32(i % m.partitions), Offset: uint64(i / m.partitions)}
}

// store publishes the usual value in as many messages as the case has, with the Go client.
func (m *meter) store(batches bool, messageOf func(i int) client.Message) {
	var options []client.ProducerOption
	if batches {
		options = append(options, client.Linger(time.Second))
	}
	p, err := m.admin.NewProducer(options...)
	m.ok(err)
	for i := range m.messages {
		message := messageOf(i)
		message.Topic, message.Value = Topic, []byte(usualValue)
		if batches {
			err = p.Async(message, nil)
		} else {
			_, err = p.Send(m.Context(), message)
		}
		m.ok(err)
	}
	m.ok(p.Close(m.Context()))
}

// times returns work that makes n calls.
func (m *meter) times(n int, call func(i int) error) func() {
	return func() {
		for i := range n {
			m.ok(call(i))
		}
	}
}

// calls returns work that makes a call for every tenth message.
func (m *meter) calls(call func(i int) error) func() {
	return m.times(m.messages/10, func(i int) error { return call(10 * i) })
}

// send returns work that publishes as many messages as the case has, size at a time, to a topic with a queue.
func (m *meter) send(send Sender, size int, messageOf func(i int) Message) func() {
	m.newQueue("publish")
	var messages []Message
	for i := range m.messages {
		messages = append(messages, messageOf(i))
	}
	return func() {
		for chunk := range slices.Chunk(messages, size) {
			m.ok(send(m.Context(), m.at, chunk))
		}
	}
}

// list returns work that reads a listing n times. It must have at least this many items.
func (m *meter) list(listing Feature, n, items int) func() {
	return m.times(n, func(int) error {
		listed, err := m.subject.Lists[listing](m.Context(), m.at, m.queueName)
		m.ok(err)
		require.GreaterOrEqual(m, listed, items)
		return nil
	})
}

func (m *meter) lookUp(l Lookup) error {
	l.Queue = m.queueName
	return errorOf(m.in.Status(m.Context(), m.at, l))
}

// newQueue replaces the queue with one in which all messages are ready. Each operation has its own name for it, so that
// it does not get the steps and redriven letters of another.
func (m *meter) newQueue(name string, settings ...string) {
	if m.queueName != "" {
		m.ok(m.admin.DeleteSubscription(m.Context(), Topic, m.queueName))
	}
	m.queueName = cmp.Or(m.in.Queue, name)
	m.queue(m.queueName, settings...)
}

func (m *meter) replay() error {
	ctx, cancel := context.WithTimeout(m.Context(), loadLimit)
	defer cancel()
	if m.subject.Replay != nil {
		return m.subject.Replay(ctx, m.at, m.messages)
	}
	return untilCounted(ctx, m.messages, func(ctx context.Context, count func()) error {
		return m.in.Driver.Follow(ctx, m.at, func(Record) { count() })
	})
}

// consume returns work that runs a load on a new queue, with 100 jobs at a time.
func (m *meter) consume(queue string, l Load, settings ...string) func() {
	m.newQueue(queue, settings...)
	l.Queue, l.Slots = m.queueName, 100/max(1, l.SetSize)
	return func() {
		ctx, cancel := context.WithTimeout(m.Context(), loadLimit)
		defer cancel()
		if m.subject.Consume != nil {
			m.ok(m.subject.Consume(ctx, m.at, l))
		} else {
			m.ok(l.Work(ctx, m.at, m.in.Driver))
		}
	}
}

// settle works on the queue with the Go client.
func (m *meter) settle(ctx context.Context, outcome func() error) error {
	q, err := m.admin.Queue(Topic, m.queueName)
	if err != nil {
		return err
	}
	return q.Work(ctx, 100, func(context.Context, *client.Delivery) error { return outcome() })
}

// settleAll gives all messages of a new queue this outcome.
func (m *meter) settleAll(queue string, outcome error) {
	m.newQueue(queue)
	m.ok(untilCounted(m.Context(), m.messages, func(ctx context.Context, count func()) error {
		return m.settle(ctx, func() error {
			count()
			return outcome
		})
	}))
}

// killAll makes dead letters of all messages of a queue, unless the previous operation has.
func (m *meter) killAll(queue string) {
	if m.queueName == queue {
		return
	}
	m.settleAll(queue, client.Dead(errors.New(Reason)))
	m.letters += m.messages
	m.soon("all dead letters", func() bool { return len(m.stored(Topic+protocol.DeadLetterSuffix)) == m.letters })
}
