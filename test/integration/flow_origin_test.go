package integration

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/test/testenv"
)

// flowSite has the topics a and b with a retention of an hour, each with a queue q. A test takes their jobs one by one.
type flowSite struct {
	*chunkSite
	queues map[string]*client.Queue
}

func onFlowSite(t *testing.T, nodes int, setting client.QueueOption, test func(s flowSite)) {
	onChunkSite(t, nodes, "", func(site *chunkSite) {
		s := flowSite{site, map[string]*client.Queue{}}
		for _, topic := range []string{"a", "b"} {
			_, err := s.cl.EnsureTopic(s.Context(), topic, client.TopicRetention(time.Hour))
			require.NoError(s, err)
			s.queues[topic], err = s.cl.Queue(topic, "q", setting, client.DeadLetters("dead"), client.Prefetch(1))
			require.NoError(s, err)
			_, err = s.queues[topic].Ensure(s.Context())
			require.NoError(s, err)
		}
		test(s)
	})
}

func (s flowSite) enqueue(topic string, m client.Message) client.Job {
	m.Topic = topic
	ack, err := s.producer.Send(s.Context(), m)
	require.NoError(s, err)
	testenv.Sleep(time.Millisecond)
	return ack.Job()
}

// take passes the next job of a topic, which must have that value, to end.
func (s flowSite) take(topic, value string, end client.Handler) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	for d, err := range s.queues[topic].Deliveries(ctx) {
		require.NoError(s, err, "waiting for %s", value)
		require.Equal(s, value, string(d.Value))
		require.NoError(s, end(ctx, d))
		break
	}
	require.NoError(s, ctx.Err(), "waiting for %s", value)
	testenv.Sleep(100 * time.Millisecond)
}

func (s flowSite) redriveAll() {
	testenv.Sleep(time.Second)
	stats, err := s.cl.Redrive(s.Context(), "dead", client.RedriveOptions{})
	require.NoError(s, err)
	require.NotZero(s, stats.Redriven)
}

func (s flowSite) leaderOf(topic string) *partition.Core {
	node := s.Nodes[0]
	if len(s.Nodes) > 1 {
		node = s.Leader(topic, 0)
	}
	t, err := node.Broker.Topic(topic)
	require.NoError(s, err)
	return t.Partitions()[0].Core
}

// drain returns the values of the jobs that still run.
func (s flowSite) drain(topic string) (values []string) {
	ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
	defer cancel()
	for d, err := range s.queues[topic].Deliveries(ctx) {
		if err == nil {
			values = append(values, string(d.Value))
			require.NoError(s, d.Ack(ctx))
		}
	}
	return values
}

func continuing(next ...client.Message) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error { return d.Then(ctx, next...) }
}

func batching(parts ...client.Message) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error { return d.Batch(ctx, parts, step("callback")) }
}

func succeeding(ctx context.Context, d *client.Delivery) error {
	return d.AckWithResult(ctx, string(d.Value))
}

func dying(ctx context.Context, d *client.Delivery) error { return d.Dead(ctx, "bug") }

func stepIn(topic, value string, delay time.Duration) client.Message {
	return client.Message{Topic: topic, Value: []byte(value), Delay: delay}
}

// version is a job for topic a. All versions have one key.
func version(value string) client.Message {
	return client.Message{Topic: "a", Key: []byte("doc"), Value: []byte(value)}
}

// withShortScans runs a test on a broker that does little work at a time. It has only the topic a.
func withShortScans(t *testing.T, setting client.QueueOption, test func(s flowSite)) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.ScanSteps = 2 }})
		q, err := b.Client().Queue("a", "q", setting, client.Prefetch(1))
		require.NoError(t, err)
		s := flowSite{&chunkSite{site: &site{T: t}}, map[string]*client.Queue{"a": q}}
		s.producer, err = b.Client().NewProducer()
		require.NoError(t, err)
		test(s)
	})
}

func TestCallbackSeesTheEndOfALongChain(t *testing.T) {
	withShortScans(t, client.MaxAttempts(1), func(s flowSite) {
		s.enqueue("a", step("first"))
		s.take("a", "first", batching(step("page")))
		for range 4 {
			s.take("a", "page", continuing(step("page")))
		}
		s.take("a", "page", succeeding)
		var results []string
		s.take("a", "callback", func(ctx context.Context, d *client.Delivery) error {
			for part, err := range d.Parts(ctx) {
				require.NoError(s, err)
				results = append(results, part.Result)
			}
			return d.Ack(ctx)
		})
		require.Equal(s, []string{"page"}, results)
	})
}

func TestComparingLargeStepsDoesNotStopALatestQueue(t *testing.T) {
	withShortScans(t, client.Latest(), func(s flowSite) {
		older, newer := strings.Repeat("o", 8<<10), strings.Repeat("n", 8<<10)
		s.enqueue("a", step("first"))
		s.take("a", "first", continuing(version(older), version(newer)))
		require.Equal(s, []string{newer}, s.drain("a"))
	})
}

func TestUnderLatestAStepIsAsOldAsItsFlow(t *testing.T) {
	overtaken := func(topic string, delay time.Duration) func(flowSite) {
		return func(s flowSite) {
			s.enqueue(topic, step("first"))
			s.take(topic, "first", continuing(step("second")))
			s.take(topic, "second", func(ctx context.Context, d *client.Delivery) error {
				s.enqueue("a", version("new"))
				old := version("old")
				old.Delay = delay
				return d.Then(ctx, old)
			})
			testenv.Sleep(2 * delay)
		}
	}
	both, onlyNew := []string{"new", "old"}, []string{"new"}
	for name, c := range map[string]struct {
		want    []string
		prepare func(s flowSite)
	}{
		"an old step":                    {both, overtaken("a", 0)},
		"an old delayed step":            {both, overtaken("a", time.Second)},
		"an old step from another topic": {both, overtaken("b", 0)},
		"a publish replaces a step": {onlyNew, func(s flowSite) {
			s.enqueue("b", step("first"))
			s.take("b", "first", continuing(version("old")))
			s.enqueue("a", version("new"))
		}},
		"newer flows and later steps replace": {onlyNew, func(s flowSite) {
			s.enqueue("a", version("oldest"))
			s.enqueue("b", step("one"))
			s.enqueue("b", step("two"))
			s.take("b", "one", continuing(version("older")))
			s.take("b", "two", continuing(version("old"), version("new")))
		}},
		"a delayed first job": {both, func(s flowSite) {
			s.enqueue("b", stepIn("", "first", time.Second))
			s.enqueue("a", version("new"))
			s.take("b", "first", continuing(version("old")))
		}},
		"a newer delayed first job": {onlyNew, func(s flowSite) {
			s.enqueue("a", version("old"))
			s.enqueue("b", stepIn("", "first", time.Second))
			s.take("b", "first", continuing(version("new")))
		}},
		"a redriven first job": {both, func(s flowSite) {
			s.enqueue("b", step("first"))
			s.take("b", "first", dying)
			s.enqueue("a", version("new"))
			s.redriveAll()
			s.take("b", "first", continuing(version("old")))
		}},
		"an old step behind a redriven job": {both, func(s flowSite) {
			s.enqueue("b", step("first"))
			s.enqueue("a", version("new"))
			s.take("a", "new", dying)
			s.redriveAll()
			s.take("b", "first", continuing(version("old")))
		}},
		"an old delayed job behind a redriven one": {both, func(s flowSite) {
			old := version("old")
			old.Delay = time.Minute
			s.enqueue("a", old)
			s.enqueue("a", version("new"))
			s.take("a", "new", dying)
			s.redriveAll()
			testenv.Sleep(old.Delay)
		}},
		"an old step before a redrive": {onlyNew, func(s flowSite) {
			s.enqueue("b", step("first"))
			s.enqueue("a", version("new"))
			s.take("a", "new", dying)
			s.take("b", "first", continuing(version("old")))
			s.take("a", "old", succeeding)
			s.redriveAll()
		}},
		"a newer step before a redrive": {nil, func(s flowSite) {
			s.enqueue("a", version("old"))
			s.take("a", "old", dying)
			s.enqueue("b", step("first"))
			s.take("b", "first", continuing(version("new")))
			s.take("a", "new", succeeding)
			s.redriveAll()
		}},
		"a large batch before a redrive": {[]string{"job"}, func(s flowSite) {
			s.enqueue("a", version("job"))
			s.take("a", "job", dying)
			s.enqueue("a", step("first"))
			filler := client.Message{Value: make([]byte, 8<<10)} // the next part is read as an excerpt
			s.take("a", "first", batching(filler, version("part")))
			require.Len(s, s.drain("a"), 3)
			s.redriveAll()
		}},
		"a redriven old step": {nil, func(s flowSite) {
			overtaken("a", 0)(s)
			s.take("a", "new", succeeding)
			s.take("a", "old", dying)
			s.redriveAll()
		}},
		"a redriven new step": {onlyNew, func(s flowSite) {
			s.enqueue("a", version("first"))
			s.take("a", "first", continuing(version("new")))
			s.take("a", "new", dying)
			s.redriveAll()
		}},
		"an atomic send with the headers of a step": {both, func(s flowSite) {
			s.enqueue("b", step("first"))
			s.take("b", "first", continuing(step("second")))
			s.enqueue("b", step("another flow"))
			s.take("b", "second", func(ctx context.Context, d *client.Delivery) error {
				copied := version("new")
				value, _ := d.Headers.Get(flow.HeaderOrigin)
				copied.Headers = []client.Header{{Name: flow.HeaderOrigin, Value: value}}
				return d.AckAndSendAtomic(ctx, s.producer, copied)
			})
			s.take("b", "another flow", continuing(version("old")))
		}},
		"a publish with the headers of a step": {onlyNew, func(s flowSite) {
			s.enqueue("b", step("first"))
			s.take("b", "first", continuing(step("second")))
			s.enqueue("a", version("old"))
			s.take("b", "second", func(ctx context.Context, d *client.Delivery) error {
				copied := version("new")
				value, _ := d.Headers.Get(flow.HeaderOrigin)
				copied.Headers = []client.Header{{Name: flow.HeaderOrigin, Value: value}}
				s.enqueue("a", copied)
				return d.Ack(ctx)
			})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			onFlowSite(t, 1, client.Latest(), func(s flowSite) {
				c.prepare(s)
				require.Equal(s, c.want, s.drain("a"))
			})
		})
	}
}

func TestOpenFlowsAreListedOldestFirst(t *testing.T) {
	onFlowSite(t, 1, client.Retain(), func(s flowSite) {
		s.enqueue("b", step("elsewhere"))
		for _, value := range []string{"reminder", "batch", "plain"} {
			s.enqueue("a", step(value))
		}
		s.take("a", "reminder", continuing(stepIn("", "later", time.Hour)))
		s.take("a", "batch", batching(step("part"), step("part")))
		s.take("b", "elsewhere", continuing(step("second")))
		s.take("b", "second", continuing(stepIn("a", "third", 0)))
		type row struct {
			first                                 string
			depth, jobs, delayed, batches, offset uint64
		}
		list := func() (rows []row) {
			var after flow.Cursor
			for more := true; more; {
				page, err := s.leaderOf("a").Jobs().ListFlows(s.Context(), "q", after, 2)
				require.NoError(s, err)
				require.LessOrEqual(s, len(page.Flows), 2)
				for _, o := range page.Flows {
					rows = append(rows, row{o.First.String(), o.Depth, o.Jobs, o.Delayed, o.Batches, o.Offset})
					after = o.Cursor()
				}
				more = page.More
			}
			return rows
		}
		reminder := row{"a/0@0", 1, 0, 1, 0, protocol.NoStop}
		require.Equal(s, []row{{"b/0@0", 2, 1, 0, 0, 5}, reminder, {"a/0@1", 1, 2, 0, 1, 1}}, list())
		s.drain("a")
		require.Equal(s, []row{reminder}, list())
	})
}

func TestAnAtomicRedriveKeepsTheOriginOfAStep(t *testing.T) {
	onFlowSite(t, 1, client.Retain(), func(s flowSite) {
		s.enqueue("a", step("first"))
		s.take("a", "first", continuing(step("second")))
		s.take("a", "second", dying)
		testenv.Sleep(time.Second)
		_, err := s.cl.Redrive(s.Context(), "dead", client.RedriveOptions{Atomic: true})
		require.NoError(s, err)
		s.take("a", "second", func(ctx context.Context, d *client.Delivery) error {
			_, has := d.Headers.Get(flow.HeaderOrigin)
			require.True(s, has)
			return d.Ack(ctx)
		})
	})
}

func TestTheStepsOfAJobWhoseQueueWasDeletedAreRefused(t *testing.T) {
	onFlowSite(t, 1, client.Retain(), func(s flowSite) {
		s.enqueue("a", step("first"))
		s.take("a", "first", func(ctx context.Context, d *client.Delivery) error {
			require.NoError(s, s.cl.DeleteSubscription(ctx, "a", "q"))
			require.ErrorIs(s, d.Then(ctx, step("second")), protocol.UnknownSubscription)
			return nil
		})
		require.Equal(s, []string{"first"}, s.values("a"))
	})
}
