package sqs_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestReceiptWorksOnAnotherGatewayAfterAFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		a, b := serve(t, via(c, c.Nodes...), nil), serve(t, via(c, c.Nodes[2], c.Nodes[1]), nil)
		must(c.Client().CreateTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 4}}, false))
		c.Settle()
		q := a.create("jobs", nil)
		for i := range 8 {
			a.send(q, fmt.Sprint(i))
		}
		list := b.receive(q, 0)
		require.Len(t, list, 8)
		c.Leader("jobs", 0).Kill()
		for _, m := range list {
			require.Empty(t, a.delete(q, m))
		}
		c.Settle()
		require.Equal(t, "0 0 0", b.counts(q))
	})
}

func TestFIFODeleteCanBeRepeatedAfterAFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		e := serve(t, via(c, c.Nodes...), nil)
		q := e.create("jobs.fifo", map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true"})
		must(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("a"), MessageGroupId: new("g")}))
		first := e.one(q)
		testenv.Sleep(time.Minute)
		second := e.one(q)
		require.Equal(t, "InvalidParameterValue", e.delete(q, first), "another worker has the message")
		require.Empty(t, e.delete(q, second))
		require.Empty(t, e.delete(q, second))
		c.Leader("jobs.fifo", 0).Kill()
		require.Empty(t, e.delete(q, second))
		require.Equal(t, "0 0 0", e.counts(q))
	})
}

// hidden receives with a visibility of an hour.
func (e endpoint) hidden(q *string, wait int32) (*sdk.ReceiveMessageOutput, error) {
	return e.ReceiveMessage(e.t.Context(), &sdk.ReceiveMessageInput{QueueUrl: q, VisibilityTimeout: 3600, MaxNumberOfMessages: 10, WaitTimeSeconds: wait,
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"}}, once)
}

func TestReceiveReturnsNoLeaseThatAFailoverWouldLose(t *testing.T) {
	for name, attributes := range map[string]map[string]string{"jobs": nil, "jobs.fifo": {"FifoQueue": "true", "ContentBasedDeduplication": "true"}} {
		testenv.Run(t, func(t *testing.T) {
			c := clustertest.Start(t)
			e := serve(t, via(c, c.Nodes...), nil)
			q := e.create(name, attributes)
			must(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("a"), MessageGroupId: new("g")}))
			leader, in := c.Leader(name, 0), &sdk.ReceiveMessageInput{QueueUrl: q}
			if attributes == nil { // a FIFO queue needs no request for it
				in.VisibilityTimeout = 3600
			}
			cutOff, others := serve(t, via(c, leader), nil), serve(t, via(c, c.Others(leader)...), nil)
			must(cutOff.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("b"), MessageGroupId: new("g")})) // fills its caches
			leader.Isolate()
			out, err := cutOff.ReceiveMessage(t.Context(), in, once)
			require.Equal(t, "ServiceUnavailable", errorCode(out, err))
			require.Equal(t, "1", others.receive(q, 20)[0].Attributes["ApproximateReceiveCount"])
			c.Heal()
		})
	}
}

func TestStalledPartitionDoesNotUseUpTheLeasesOfTheOthers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		near, far, admin := c.Nodes[0], c.Nodes[1], c.Client()
		must(admin.CreateTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}, false))
		c.Settle()
		for p, n := range []*clustertest.Node{near, far} {
			if c.Leader("jobs", uint32(p)) != n {
				c.Transfer("jobs", uint32(p), n)
			}
		}
		e, producer := serve(t, via(c, near), nil), must(near.Client().NewProducer())
		q := e.create("jobs", map[string]string{"VisibilityTimeout": "0"})
		send := func() {
			must(producer.Send(t.Context(), client.Message{Topic: "jobs", Partition: client.Partition(0), Value: []byte("a")}))
		}
		send()
		require.Empty(t, e.delete(q, e.one(q)))

		received := make(chan []types.Message)
		go func() { received <- must(e.hidden(q, 20)).Messages }()
		testenv.Sleep(time.Second)
		far.Isolate()
		send()
		list := <-received
		require.Len(t, list, 1)
		require.Equal(t, "1", list[0].Attributes["ApproximateReceiveCount"])
		c.Heal()
		testenv.Sleep(time.Minute)
		require.Equal(t, "0 1 0", e.counts(q))
	})
}

// refusingSettles runs a test on a queue with one message. The broker calls each function in before for one SETTLE, and
// refuses it if that returns an error.
func refusingSettles(t *testing.T, test func(e endpoint, q *string, before chan<- func() error)) {
	testenv.Run(t, func(t *testing.T) {
		before := make(chan func() error, 2)
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(op string) error {
				if op == "SETTLE" && len(before) > 0 {
					return (<-before)()
				}
				return nil
			}
		}})
		e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil)
		q := e.create("jobs", map[string]string{"VisibilityTimeout": "5"})
		e.send(q, "a")
		test(e, q, before)
	})
}

func TestFailedReceiveDoesNotHideAMessageForItsVisibility(t *testing.T) {
	for failures, attempt := range map[int]string{1: "1", 2: "2"} { // the second one hits the release
		refusingSettles(t, func(e endpoint, q *string, before chan<- func() error) {
			for range failures {
				before <- func() error { return &protocol.Error{Code: protocol.NoQuorum} }
			}
			require.Equal(e.t, "ServiceUnavailable", errorCode(e.hidden(q, 0)))
			require.Equal(e.t, attempt, e.one(q).Attributes["ApproximateReceiveCount"])
		})
	}
}

func TestReceiveWhoseLeaseEndsEarlyGoesOnWaiting(t *testing.T) {
	refusingSettles(t, func(e endpoint, q *string, before chan<- func() error) {
		stall := func() error { time.Sleep(6 * time.Second); return nil }
		before <- stall
		require.Empty(e.t, must(e.hidden(q, 0)).Messages)
		before <- stall
		require.Len(e.t, must(e.hidden(q, 20)).Messages, 1)
	})
}

func TestReceivesShareWhatTheyKnowOfTheTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var opens atomic.Int32
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(op string) error {
				if op == "OPEN" {
					opens.Add(1)
				}
				return nil
			}
		}})
		e, admin := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil), b.Client()
		must(admin.CreateTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 4}}, false))
		q := e.create("jobs", nil)
		e.receive(q, 0)
		before := opens.Load()
		e.receive(q, 0)
		require.Equal(t, before, opens.Load())

		require.NoError(t, admin.DeleteTopic(t.Context(), "jobs"))
		other := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil)
		other.send(other.create("jobs", nil), "in the only partition")
		require.Len(t, e.receive(q, 0), 1)
	})
}

func TestDeleteQueueFailsWhileAGroupMayBeHidden(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		must(c.Client().CreateTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingReplicas, Value: 1}, {ID: protocol.SettingPartitions, Value: 3}}, false))
		c.Settle()
		holder := c.Leader("jobs", 1)
		e := serve(t, via(c, c.Others(holder)...), nil)
		q := e.create("jobs", nil)
		require.NoError(t, c.Client().CommitGroup(t.Context(), "readers", "jobs", map[uint32]uint64{1: 0}))
		holder.Kill()
		testenv.Sleep(10 * time.Second)
		_, err := e.DeleteQueue(t.Context(), &sdk.DeleteQueueInput{QueueUrl: q}, once)
		require.Error(t, err)
		holder.Start()
		c.Settle()
		must(c.Client().DescribeTopic(t.Context(), "jobs"))
	})
}
