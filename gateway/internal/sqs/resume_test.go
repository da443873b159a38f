package sqs_test

import (
	"bytes"
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// dyingConn is a connection of a gateway whose last write is the one that contains "fatal".
type dyingConn struct {
	net.Conn
	dead *atomic.Bool
}

func (c dyingConn) Write(b []byte) (int, error) {
	if c.dead.Load() {
		return 0, net.ErrClosed
	}
	if bytes.Contains(b, []byte("fatal")) {
		c.dead.Store(true)
	}
	return c.Conn.Write(b)
}

func TestMoveTaskOutlivesAGatewayThatDiesAfterSendingACopy(t *testing.T) {
	for _, to := range []string{"jobs", "other"} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			var died atomic.Bool
			lost := serve(t, upstream.Config{Addr: b.Addr(), Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				c, err := b.Dial(ctx, network, addr)
				return dyingConn{c, &died}, err
			}}, nil)
			e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil)
			dead, q := e.withDeadLetters()
			e.create("other", nil)
			e.fail(q, "a", "fatal", "c")
			must(lost.startMove(to, 0))
			testenv.Sleep(time.Second)
			require.True(t, died.Load())
			e.send(dead, "later")
			b.Restart(false)
			testenv.Sleep(7 * time.Minute) // nobody asks about the task
			require.Equal(t, []string{"a", "fatal", "c"}, e.drain(&to))
			require.Equal(t, []string{"later"}, e.drain(dead))
			task := e.taskAfter(0)
			require.Equal(t, "COMPLETED", *task.Status)
			require.EqualValues(t, 3, task.ApproximateNumberOfMessagesMoved)
		})
	}
}

func TestMoveTaskOutlivesALeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		e := serve(t, via(c, c.Nodes...), nil)
		_, q := e.withDeadLetters()
		bodies := strings.Split("abcdefgh", "")
		e.fail(q, bodies...)
		must(e.startMove("", 2))
		testenv.Sleep(time.Second)
		c.Leader("dead", 0).Kill()
		task := e.taskAfter(20 * time.Second)
		require.Nil(t, task.FailureReason)
		require.Equal(t, bodies, e.drain(q))
	})
}

func TestMoveTaskIsResumedOnlyAsItsKeyStartedIt(t *testing.T) {
	for _, want := range []string{"COMPLETED", "CANCELLED", "FAILED"} {
		withAuthentication(t, func(t *testing.T, s authFixture) {
			e := s.as("owner", secret)
			first := serve(t, s.broker, must(sqs.LoadKeys(s.keys))).as("owner", secret)
			dead, q := e.withDeadLetters()
			e.create("other", nil)
			e.fail(q, "a", "b", "c")
			handle := must(first.startMove("jobs", 1)).TaskHandle
			testenv.Sleep(time.Second / 2)
			require.NoError(t, first.server.Shutdown(t.Context()))
			left := "2 0 0"
			switch want {
			case "COMPLETED":
				left = "0 0 0"
			case "CANCELLED":
				must(e.CancelMessageMoveTask(t.Context(), &sdk.CancelMessageMoveTaskInput{TaskHandle: handle}))
			case "FAILED":
				var stored settingrules.LabelReply
				require.NoError(t, raw.Of(s.admin).Ask(t.Context(), protocol.OpSubscriptionLabels, "dead", &protocol.SubscriptionName{Name: "sqs"}, &stored))
				for name, value := range stored.Labels {
					stored.Labels[name] = strings.ReplaceAll(value, ":jobs", ":other")
				}
				require.NoError(t, raw.Of(s.admin).Ask(t.Context(), protocol.OpSubscriptionLabel, "dead", &settingrules.LabelChange{Name: "sqs", Set: stored.Labels}, nil))
			}
			s.as("worker", secret).taskAfter(0) // this user may not write
			require.Equal(t, []string{want, left}, []string{*e.taskAfter(10 * time.Second).Status, e.counts(dead)})
		})
	}
}

func TestAtomicRedriveToOneQueueNeedsNoRightToAlter(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		e := s.as("owner", secret)
		dead, q := e.withDeadLetters()
		e.fail(q, "a")
		must(s.admin.PutUser(t.Context(), "worker", access.UserChange{Roles: new(access.RoleConsumer | access.RoleProducer)}))
		require.Equal(t, "COMPLETED 1/1", s.as("worker", secret).move(""))
		require.Equal(t, "0 0 0", e.counts(dead))
	})
}

// abandonedMove returns a gateway and the queues of a task whose gateway stopped after moving the first of a, b and c.
func abandonedMove(t *testing.T, b *brokertest.Broker) (e endpoint, dead, q *string) {
	broker := upstream.Config{Addr: b.Addr(), Dial: b.Dial}
	first := serve(t, broker, nil)
	e = serve(t, broker, nil)
	dead, q = e.withDeadLetters()
	e.fail(q, "a", "b", "c")
	must(first.startMove("jobs", 1))
	testenv.Sleep(time.Second / 2)
	require.NoError(t, first.server.Shutdown(t.Context()))
	return e, dead, q
}

func TestMoveTaskIsNotResumedWhileALetterIsLeased(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		e, _, q := abandonedMove(t, b)
		cl := b.Client()
		hold := func(*client.Record) (bool, error) {
			time.Sleep(time.Minute)
			return false, net.ErrClosed
		}
		go func() { _, _ = cl.Redrive(t.Context(), "dead", client.RedriveOptions{Confirm: hold}) }()
		testenv.Sleep(time.Second)
		e.taskAfter(0)
		require.Equal(t, "RUNNING", *e.taskAfter(30 * time.Second).Status)
		e.taskAfter(time.Minute)
		require.Equal(t, "COMPLETED", *e.taskAfter(10 * time.Second).Status)
		require.Equal(t, []string{"a", "b", "c"}, e.drain(q))
	})
}

func TestGatewayWithoutKeysDoesNotResumeTheMoveTaskOfAKey(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		e, dead, _ := abandonedMove(t, b)
		cl := b.Client()
		var stored settingrules.LabelReply
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpSubscriptionLabels, "dead", &protocol.SubscriptionName{Name: "sqs"}, &stored))
		for name, value := range stored.Labels {
			stored.Labels[name] = strings.Replace(value, `"Runner"`, `"KeyID":"owner","Runner"`, 1)
		}
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpSubscriptionLabel, "dead", &settingrules.LabelChange{Name: "sqs", Set: stored.Labels}, nil))
		e.taskAfter(0)
		require.Equal(t, "FAILED", *e.taskAfter(10 * time.Second).Status)
		require.Equal(t, "2 0 0", e.counts(dead))
	})
}
