package sqs_test

import (
	"sync/atomic"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestLateAndOldReceiptsHideAndDelete(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		e := serve(t, via(c, c.Nodes...), nil)
		q := e.create("jobs", map[string]string{"VisibilityTimeout": "1"})
		e.send(q, "slow")
		first := e.one(q)
		testenv.Sleep(2 * time.Second)
		require.Empty(t, e.hide(q, first, 0))
		require.Empty(t, e.hide(q, first, 600))
		c.Leader("jobs", 0).Kill()
		require.Empty(t, e.receive(q, 20))
		require.Empty(t, e.hide(q, first, 0))

		second := e.one(q)
		require.Equal(t, "2", second.Attributes["ApproximateReceiveCount"])
		require.Empty(t, e.hide(q, first, 600))
		require.Empty(t, e.receive(q, 3))
		require.Empty(t, e.delete(q, first))
		require.Equal(t, "0 0 0", e.counts(q))
		require.Empty(t, e.delete(q, second))
		require.Empty(t, e.hide(q, second, 5), "this worker could not know")

		e.send(q, "quick")
		m := e.one(q)
		require.Empty(t, e.delete(q, m))
		require.Equal(t, "InvalidParameterValue", e.hide(q, m, 5))
	})
}

func TestLateReceiptsKeepTheOrderOfAGroup(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.create("jobs.fifo", map[string]string{"FifoQueue": "true"})
		for _, body := range []string{"a", "b", "c"} {
			e.sendInGroup(q, "g", body)
		}
		a := e.expect(q, 1, "a")[0]
		testenv.Sleep(time.Minute)
		require.Empty(t, e.hide(q, a, 600))
		require.Empty(t, e.receive(q, 1))
		require.Empty(t, e.delete(q, a))

		old := e.expect(q, 1, "b")[0]
		testenv.Sleep(time.Minute)
		e.expect(q, 1, "b/2")
		require.Empty(t, e.hide(q, old, 0))
		require.Empty(t, e.receive(q, 1), "the second worker keeps the group")
	})
}

func TestJobThatFinishesAfterItsLastTimeoutLeavesNoDeadLetter(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		owner, worker := s.as("owner", secret), s.as("worker", secret)
		dead, q := owner.withDeadLetters()
		owner.fail(q, "failed")
		owner.send(q, "slow")
		m := worker.one(q)
		testenv.Sleep(time.Minute)
		require.Equal(t, "2 0 0", owner.counts(dead))
		require.Empty(t, worker.hide(q, m, 30))
		require.Empty(t, worker.delete(q, m))
		require.Empty(t, worker.delete(q, m))
		require.Equal(t, 1, letters(t, s.admin, "dead"))
		require.Equal(t, "failed", *owner.one(dead).Body)

		must(owner.DeleteQueue(t.Context(), &sdk.DeleteQueueInput{QueueUrl: q}))
		owner.withDeadLetters()
		owner.fail(q, "a", "b")
		require.Empty(t, worker.delete(q, m))
		require.Equal(t, 3, letters(t, s.admin, "dead"), "the receipt is of the earlier queue")
	})
}

func TestRepeatedDeleteSparesTheLetterOfAnEarlierQueue(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		dead, q := e.withDeadLetters()
		e.fail(q, "a")
		must(e.DeleteQueue(t.Context(), &sdk.DeleteQueueInput{QueueUrl: q}))
		e.withDeadLetters()
		e.send(q, "a")
		m := e.one(q)
		e.fail(q, "b")
		require.Empty(t, e.delete(q, m)+e.delete(q, m))
		require.Equal(t, "2 0 0", e.counts(dead))
	})
}

// failingRequests runs a test whose broker cannot serve the opcode that was last passed to fail.
func failingRequests(t *testing.T, test func(e endpoint, c *client.Client, fail func(op string))) {
	testenv.Run(t, func(t *testing.T) {
		var failing atomic.Value
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(op string) error {
				if op == failing.Load() {
					return &protocol.Error{Code: protocol.NoQuorum}
				}
				return nil
			}
		}})
		test(serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil), b.Client(), func(op string) { failing.Store(op) })
	})
}

func TestLateDeleteIsRetriedIfItsLetterCannotBeLookedUp(t *testing.T) {
	failingRequests(t, func(e endpoint, _ *client.Client, fail func(string)) {
		dead, q := e.withDeadLetters()
		e.send(q, "slow")
		m := e.one(q)
		testenv.Sleep(time.Minute)
		fail(protocol.OpTopicDescribe.String())
		require.Equal(e.t, "ServiceUnavailable", e.delete(q, m))
		fail("")
		require.Empty(e.t, e.delete(q, m))
		require.Equal(e.t, "0 0 0", e.counts(dead))
	})
}

func TestSpentReceiptDoesNotReadTheBacklog(t *testing.T) {
	failingRequests(t, func(e endpoint, c *client.Client, fail func(string)) {
		_, q := e.withDeadLetters()
		e.send(q, "a")
		m, p := e.one(q), must(c.NewProducer())
		for range 1000 {
			must(p.Send(e.t.Context(), client.Message{Topic: "jobs"}))
		}
		fail(protocol.OpTrace.String())
		require.Empty(e.t, e.delete(q, m)+e.delete(q, m)+e.hide(q, m, 5))
	})
}

func TestSlowReceiveUsesNoAttemptOfAQueueWithoutVisibilityTimeout(t *testing.T) {
	refusingSettles(t, func(e endpoint, q *string, before chan<- func() error) {
		e.create("dead", nil)
		require.Empty(e.t, e.set(q, "VisibilityTimeout", "0")+e.set(q, "RedrivePolicy", redriveTo("dead", 1)))
		before <- func() error { time.Sleep(time.Second); return nil }
		require.Len(e.t, must(e.hidden(q, 0)).Messages, 1)
	})
}

func TestVisibilityTimeoutOfZeroHidesNothing(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.create("jobs", map[string]string{"VisibilityTimeout": "0"})
		e.send(q, "a")
		first := e.one(q)
		require.Len(t, e.receive(q, 0), 1)
		require.Empty(t, e.delete(q, first))
		require.Equal(t, "0 0 0", e.counts(q))
	})
}
