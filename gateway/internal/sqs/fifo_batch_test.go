package sqs_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// fifoWith creates jobs.fifo with the messages of sendInGroups. attributes are names and values.
func (e endpoint) fifoWith(bodies string, attributes ...string) *string {
	all := map[string]string{"FifoQueue": "true"}
	for i := 0; i < len(attributes); i += 2 {
		all[attributes[i]] = attributes[i+1]
	}
	q := e.create("jobs.fifo", all)
	e.sendInGroups(q, bodies)
	return q
}

// sendInGroups sends each word as a message. Its first letter is its group.
func (e endpoint) sendInGroups(q *string, bodies string) {
	for body := range strings.FieldsSeq(bodies) {
		e.sendInGroup(q, body[:1], body)
	}
}

// expect receives up to limit messages without waiting, and requires them to be those of want.
func (e endpoint) expect(q *string, limit int32, want string) []types.Message {
	e.t.Helper()
	list := must(e.ReceiveMessage(e.t.Context(), &sdk.ReceiveMessageInput{QueueUrl: q, MaxNumberOfMessages: limit,
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"}})).Messages
	require.Equal(e.t, want, listed(list))
	return list
}

// listed returns the bodies of messages, each with its receive count after a slash unless that is 1.
func listed(messages []types.Message) string {
	var words []string
	for _, m := range messages {
		words = append(words, strings.TrimSuffix(*m.Body+"/"+m.Attributes["ApproximateReceiveCount"], "/1"))
	}
	return strings.Join(words, " ")
}

func TestFIFOReceiveTakesAllItCanOfOneGroupFirst(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.fifoWith("a1 b1 a2 c1 b2 a3 c2 d0 d1 d2 d3 d4 d5 d6 d7 d8 d9 d10")
		e.expect(q, 6, "a1 a2 a3 b1 b2 c1")
		e.expect(q, 10, "d0 d1 d2 d3 d4 d5 d6 d7 d8 d9")
		e.sendInGroups(q, "a4")
		e.expect(q, 10, "")
		require.Equal(t, "3 16 0", e.counts(q))
	})
}

func TestFIFOGroupWaitsForItsWholeBatch(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.fifoWith("a1 a2 a3 a4 a5")
		batch := e.expect(q, 3, "a1 a2 a3")
		for _, i := range []int{2, 0, 1} {
			e.expect(q, 10, "")
			require.Empty(t, e.delete(q, batch[i]))
		}
		e.expect(q, 10, "a4 a5")
	})
}

func TestFIFOMessagesThatAreNotDeletedReturnInOrder(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.fifoWith("a1 a2 a3 a4 a5")
		batch := e.expect(q, 4, "a1 a2 a3 a4")
		require.Empty(t, e.delete(q, batch[1]))
		require.Empty(t, e.hide(q, batch[3], 0))
		e.expect(q, 10, "")
		require.Empty(t, e.hide(q, batch[0], 60))
		testenv.Sleep(45 * time.Second)
		e.expect(q, 10, "")
		testenv.Sleep(16 * time.Second)
		again := e.expect(q, 10, "a1/2 a3/2 a4/2 a5")
		require.Equal(t, "InvalidParameterValue", e.delete(q, batch[2]))

		for _, i := range []int{1, 3, 0, 2} {
			e.expect(q, 10, "")
			require.Empty(t, e.hide(q, again[i], 0))
		}
		e.expect(q, 2, "a1/3 a3/3")
	})
}

func TestFIFOBatchCanBeHiddenAgainAfterItsTimeout(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.fifoWith("a1 a2 a3 a4")
		batch := e.expect(q, 3, "a1 a2 a3")
		testenv.Sleep(31 * time.Second)
		for _, i := range []int{1, 0, 2} {
			require.Empty(t, e.hide(q, batch[i], 60))
			e.expect(q, 10, "")
		}
		require.Equal(t, "1 3 0", e.counts(q))

		testenv.Sleep(61 * time.Second)
		first := e.expect(q, 1, "a1/2")[0]
		require.Empty(t, e.hide(q, batch[1], 60), "no effect, because another worker has the group")
		require.Empty(t, e.delete(q, first))
		e.expect(q, 10, "a2/2 a3/2 a4")
	})
}

func TestFIFOMessageDoesNotBecomeADeadLetterWithItsBatch(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		dead := e.create("dead.fifo", map[string]string{"FifoQueue": "true"})
		q := e.fifoWith("a1 a2 a3", "RedrivePolicy", redriveTo("dead.fifo", 2))
		e.expect(q, 10, "a1 a2 a3")
		e.sendInGroups(q, "a4 a5")
		for _, fails := range []string{"a1/2", "a2/2"} {
			testenv.Sleep(31 * time.Second)
			e.expect(q, 10, fails)
		}
		testenv.Sleep(31 * time.Second)
		require.Empty(t, e.delete(q, e.expect(q, 10, "a3/2")[0]))
		e.expect(q, 10, "a4 a5")
		require.Equal(t, []string{"a1", "a2"}, e.drain(dead))
	})
}

func TestFIFOBatchIsNotSharedWithOtherWaitingWorkers(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		const workers = 4
		q, got := e.fifoWith(""), make(chan string, workers)
		for range workers {
			go func() { got <- listed(e.receive(q, 5)) }()
		}
		testenv.Sleep(time.Second)
		var entries []types.SendMessageBatchRequestEntry
		for i := range 5 {
			body := new(fmt.Sprint("a", i))
			entries = append(entries, types.SendMessageBatchRequestEntry{Id: body, MessageBody: body, MessageGroupId: new("a"), MessageDeduplicationId: body})
		}
		must(e.SendMessageBatch(t.Context(), &sdk.SendMessageBatchInput{QueueUrl: q, Entries: entries}))
		require.ElementsMatch(t, []string{"a0 a1 a2 a3 a4", "", "", ""}, []string{<-got, <-got, <-got, <-got})
	})
}

func TestFIFOBatchWithDelaysAndAPurge(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.fifoWith("a1 a2", "DelaySeconds", "10")
		testenv.Sleep(6 * time.Second)
		e.sendInGroups(q, "a3")
		testenv.Sleep(6 * time.Second)
		e.expect(q, 10, "a1 a2")
		must(e.PurgeQueue(t.Context(), &sdk.PurgeQueueInput{QueueUrl: q}))
		e.sendInGroups(q, "a4 a5")
		testenv.Sleep(11 * time.Second)
		e.expect(q, 10, "")
		testenv.Sleep(20 * time.Second) // until the purged messages would have become visible
		e.expect(q, 10, "a4 a5")
	})
}

func TestFIFOReceiveThatOnlyLooksLeavesTheOrder(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.fifoWith("a1 b1 a2 a3", "VisibilityTimeout", "0")
		e.expect(q, 2, "a1 a2")
		e.expect(q, 10, "a1/2 a2/2 a3 b1")
	})
}

func TestFIFOBatchOfLargeMessagesIsCutAtItsEnd(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.fifoWith("")
		for i := range 10 {
			id := fmt.Sprint(i)
			must(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new(id + strings.Repeat("x", 1<<20-1)), MessageGroupId: new("a"), MessageDeduplicationId: &id}))
		}
		var responses []string
		for batch := e.receive(q, 1); len(batch) > 0; batch = e.receive(q, 1) {
			order := ""
			for _, m := range batch {
				order += (*m.Body)[:1]
				require.Equal(t, "1", m.Attributes["ApproximateReceiveCount"], "a message that was left out was not received")
				require.Empty(t, e.delete(q, m))
			}
			responses = append(responses, order)
		}
		require.Equal(t, "0123456789", strings.Join(responses, ""))
		require.Greater(t, len(responses), 1)
		require.Less(t, len(responses), 10)
	})
}

func TestNativeWorkerGetsOneMessageOfAGroupAfterABatch(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		q := e.fifoWith("a1 a2 a3 a4")
		batch := e.expect(q, 3, "a1 a2 a3")
		working, stop := context.WithCancel(t.Context())
		started, finish, stopped := make(chan string, 4), make(chan struct{}), make(chan error)
		go func() {
			stopped <- must(c.Queue("jobs.fifo", "sqs")).Work(working, 4, func(_ context.Context, d *client.Delivery) error {
				started <- string(d.Value)
				<-finish
				return nil
			})
		}()
		defer func() {
			close(finish)
			stop()
			require.NoError(t, <-stopped)
		}()

		require.Empty(t, e.hide(q, batch[0], 0))
		require.Empty(t, e.delete(q, batch[1]))
		testenv.Sleep(time.Second)
		require.Empty(t, started, "a3 is still in flight")

		testenv.Sleep(31 * time.Second)
		require.Empty(t, e.hide(q, batch[2], 600), "no effect, because the native worker has the group")
		for _, want := range []string{"a1", "a3", "a4"} {
			testenv.Sleep(time.Second)
			require.Len(t, started, 1)
			require.Equal(t, want, <-started)
			e.expect(q, 10, "")
			finish <- struct{}{}
		}
	})
}

func TestFIFOBatchOutlastsItsGatewayAndItsBroker(t *testing.T) {
	for name, fail := range map[string]func(*clustertest.Cluster){
		"gateway only": func(*clustertest.Cluster) {},
		"new leader":   func(c *clustertest.Cluster) { c.Leader("jobs.fifo", 0).Kill() },
		"restart": func(c *clustertest.Cluster) {
			for _, n := range c.Nodes {
				n.Stop()
			}
			for _, n := range c.Nodes {
				n.Start()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := clustertest.Start(t)
				old := serve(t, via(c, c.Nodes...), nil)
				q := old.fifoWith("a1 b1 a2 a3 b2 a4", "VisibilityTimeout", "300")
				batch := old.expect(q, 3, "a1 a2 a3")
				require.Empty(t, old.hide(q, batch[0], 0))
				require.NoError(t, old.server.Shutdown(context.Background()))
				fail(c)
				c.Leader("jobs.fifo", 0)

				e := serve(t, via(c, c.Nodes...), nil)
				require.Equal(t, "b1 b2", listed(e.receive(q, 20)))
				require.Empty(t, e.delete(q, batch[2]))
				e.expect(q, 10, "")
				require.Empty(t, e.hide(q, batch[1], 0))
				e.expect(q, 10, "a1/2 a2/2 a4")
			})
		})
	}
}

func TestFIFOReceiveThatIsRepeatedWaitsForTheTimeout(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.fifoWith("a1 a2 a3")
		in := &sdk.ReceiveMessageInput{QueueUrl: q, MaxNumberOfMessages: 2, ReceiveRequestAttemptId: new("attempt")}
		require.Len(t, must(e.ReceiveMessage(t.Context(), in)).Messages, 2)
		require.Empty(t, must(e.ReceiveMessage(t.Context(), in)).Messages)
		testenv.Sleep(31 * time.Second)
		e.expect(q, 10, "a1/2 a2/2 a3")
	})
}

func TestGroupBatchesCanBeTurnedOff(t *testing.T) {
	const name = "MillraceGroupBatches"
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.fifoWith("a1 a2 a3 b1 b2", name, "false")
		e.fifoWith("") // as a program does at each start
		require.Empty(t, e.delete(q, e.expect(q, 10, "a1 b1")[0]))
		asked := must(e.GetQueueAttributes(t.Context(), &sdk.GetQueueAttributesInput{QueueUrl: q, AttributeNames: []types.QueueAttributeName{name}}))
		assert.Equal(t, map[string]string{name: "false"}, asked.Attributes)
		assert.NotContains(t, e.attributes(q), name)

		require.Empty(t, e.set(q, name, "true"))
		e.expect(q, 10, "a2 a3")
		assert.Equal(t, "InvalidAttributeValue", e.set(q, name, "10"))
		assert.Equal(t, "InvalidAttributeName", e.set(e.create("standard", nil), name, "true"))
	})
}
