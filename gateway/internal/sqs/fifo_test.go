package sqs_test

import (
	"fmt"
	"testing"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// sendInGroup sends a message whose body is also its deduplication ID.
func (e endpoint) sendInGroup(q *string, group, body string) {
	must(e.SendMessage(e.t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: &body, MessageGroupId: &group, MessageDeduplicationId: &body}))
}

// drain deletes messages until none arrives for 20 s, and returns their bodies.
func (e endpoint) drain(q *string) (bodies []string) {
	for list := e.receive(q, 20); len(list) > 0; list = e.receive(q, 20) {
		for _, m := range list {
			require.Empty(e.t, e.delete(q, m))
			bodies = append(bodies, *m.Body)
		}
	}
	return bodies
}

func (e endpoint) set(q *string, name, value string) string {
	return errorCode(e.SetQueueAttributes(e.t.Context(), &sdk.SetQueueAttributesInput{QueueUrl: q, Attributes: map[string]string{name: value}}))
}

func TestFIFOQueueOnlyDrainsOnceItsTopicHasGrown(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		q := e.create("jobs.fifo", map[string]string{"FifoQueue": "true"})
		must(c.AlterTopic(t.Context(), "jobs.fifo", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 4}}))
		p := must(c.NewProducer())
		for partition := range uint32(2) {
			must(p.Send(t.Context(), client.Message{Topic: "jobs.fifo", Partition: client.Partition(partition), Key: fmt.Append(nil, partition), Value: []byte("one")}))
		}
		_, err := e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("two"), MessageGroupId: new("1"), MessageDeduplicationId: new("two")})
		require.ErrorContains(t, err, "has 4 partitions")
		list := e.receive(q, 0)
		require.Len(t, list, 2)
		require.NotEqual(t, list[0].Attributes["SequenceNumber"], list[1].Attributes["SequenceNumber"])
	})
}

func TestFIFODelayIsNotLoweredWhileMessagesAreDelayed(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.create("jobs.fifo", map[string]string{"FifoQueue": "true", "DelaySeconds": "10"})
		e.sendInGroup(q, "g", "a")
		require.Equal(t, "AWS.SimpleQueueService.UnsupportedOperation", e.set(q, "DelaySeconds", "0"))
		require.Empty(t, e.set(q, "DelaySeconds", "15"))
		e.sendInGroup(q, "g", "b")
		require.Equal(t, []string{"a", "b"}, e.drain(q))
		require.Empty(t, e.set(q, "DelaySeconds", "0"))
	})
}

func TestFIFOQueueIsNotMadeOfAnUnorderedSubscription(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		must(c.CreateSubscription(t.Context(), "jobs.fifo", protocol.SubscriptionSpec{Name: "sqs"}, false))
		require.Equal(t, "QueueAlreadyExists", errorCode(e.CreateQueue(t.Context(), &sdk.CreateQueueInput{QueueName: new("jobs.fifo"), Attributes: map[string]string{"FifoQueue": "true"}})))
	})
}

func TestFIFOQueueKeepsOrderAndIDsThroughAFailover(t *testing.T) {
	for _, delay := range []string{"0", "15"} {
		testenv.Run(t, func(t *testing.T) {
			c := clustertest.Start(t)
			e := serve(t, via(c, c.Nodes...), nil)
			q := e.create("jobs.fifo", map[string]string{"FifoQueue": "true", "DelaySeconds": delay})
			e.sendInGroup(q, "g", "a")
			e.sendInGroup(q, "g", "b")
			c.Leader("jobs.fifo", 0).Kill()
			for _, body := range []string{"b", "c", "a"} {
				e.sendInGroup(q, "g", body)
			}
			require.Equal(t, []string{"a", "b", "c"}, e.drain(q))
		})
	}
}

func TestFIFOQueueForgetsItsIDsOnlyWhenItIsDeleted(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		attributes := map[string]string{"FifoQueue": "true", "DeduplicationScope": "messageGroup"}
		dead, q := e.create("dead.fifo", attributes), e.create("jobs.fifo", attributes)
		require.Empty(t, e.set(q, "RedrivePolicy", redriveTo("dead.fifo", 1)))
		e.sendInGroup(q, "g", "a")
		require.Empty(t, e.hide(q, e.one(q), 0))
		require.Equal(t, "a", *e.one(dead).Body)
		must(c.Redrive(t.Context(), "dead.fifo", client.RedriveOptions{}))
		e.sendInGroup(q, "g", "a")
		e.sendInGroup(q, "h", "a")
		require.Equal(t, []string{"a", "a"}, e.drain(q), "the redriven message, and that of the other group")

		must(e.DeleteQueue(t.Context(), &sdk.DeleteQueueInput{QueueUrl: q}))
		e.sendInGroup(e.create("jobs.fifo", attributes), "g", "a")
		require.Equal(t, []string{"a"}, e.drain(q))
	})
}

func TestFIFODeadLetterThatIsSentBackIsNoDuplicate(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		dead := e.create("dead.fifo", map[string]string{"FifoQueue": "true"})
		q := e.create("jobs.fifo", map[string]string{"FifoQueue": "true", "DeduplicationScope": "messageGroup", "RedrivePolicy": redriveTo("dead.fifo", 1)})
		e.sendInGroup(q, "g", "a")
		id := "a"
		for range 2 {
			m := e.one(q)
			require.Equal(t, id, m.Attributes["MessageDeduplicationId"])
			require.Empty(t, e.hide(q, m, 0))
			letter := e.one(dead)
			id = letter.Attributes["MessageDeduplicationId"]
			require.Equal(t, *m.MessageId, id)
			must(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: letter.Body, MessageGroupId: new("g"), MessageDeduplicationId: &id}))
			require.Empty(t, e.delete(dead, letter))
		}
		require.Equal(t, []string{"a"}, e.drain(q))
	})
}
