package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// oneWorker is a Work whose jobs have one attempt, and say what their handler does.
type oneWorker struct {
	t        *testing.T
	producer *client.Producer
	queue    *client.Queue
	stop     context.CancelFunc
	resume   context.CancelFunc // ends the hung handlers
	result   chan error
}

type terseError struct{ cause error }

func (terseError) Error() string   { return "request failed" }
func (e terseError) Unwrap() error { return e.cause }

func startOneWorker(t *testing.T, c *client.Client, options ...client.QueueOption) *oneWorker {
	p, err := c.NewProducer()
	require.NoError(t, err)
	q, err := c.Queue("t", "q", append(options, client.MaxAttempts(1))...)
	require.NoError(t, err)
	running, stop := context.WithCancel(t.Context())
	hanging, resume := context.WithCancel(t.Context())
	w := &oneWorker{t, p, q, stop, resume, make(chan error, 1)}
	go func() {
		w.result <- q.Work(running, 1, func(ctx context.Context, d *client.Delivery) error {
			switch string(d.Value) {
			case "hang":
				<-hanging.Done()
			case "obey":
				<-ctx.Done()
			case "fail":
				return fmt.Errorf("%s: %w", strings.Repeat("é", 2000), terseError{errors.New("connection refused")})
			case "panic":
				panic(strings.Repeat("x", 2000))
			}
			return nil
		})
	}()
	testenv.Sleep(time.Second)
	return w
}

func (w *oneWorker) send(value string, headers ...client.Header) client.Job {
	ack, err := w.producer.Send(w.t.Context(), client.Message{Topic: "t", Value: []byte(value), Headers: headers})
	require.NoError(w.t, err)
	return ack.Job()
}

func (w *oneWorker) requireAfter(d time.Duration, job client.Job, state protocol.MessageState, reason string) {
	w.t.Helper()
	testenv.Sleep(d)
	status, err := w.queue.Status(w.t.Context(), job)
	require.NoError(w.t, err)
	require.Equal(w.t, state, status.State)
	require.Contains(w.t, status.Error, reason)
}

func TestWorkTimeoutFailsTheJobAndFreesItsWorker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := startOneWorker(t, testenv.Start(t).Client(), client.HandlerTimeout(5*time.Second), client.Visibility(time.Second), client.AutoExtend(time.Second))
		header := func(value string) client.Header {
			return client.Header{Name: client.TimeoutHeader, Value: []byte(value)}
		}
		w.requireAfter(7*time.Second, w.send("obey", header("soon")), protocol.StateDead, "timed out after 5s")
		w.requireAfter(10*time.Second, w.send("hang", header("8000")), protocol.StateDead, "timed out after 8s")
		w.requireAfter(time.Second, w.send("return"), protocol.StateAcked, "")
		require.Empty(t, w.result)
		w.requireAfter(7*time.Second, w.send("hang"), protocol.StateDead, "timed out after 5s")
		require.ErrorIs(t, <-w.result, client.ErrHandlersHung)
	})
}

func TestWorkContinuesWhileTheFailedHookOfAHungHandlerBlocks(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		blocked, unblock := context.WithCancel(t.Context())
		lost := make(chan error, 1)
		hooks := client.WithQueueHooks(client.QueueHooks{
			Failed:    func(*client.Delivery, error, protocol.SettleVerb) { <-blocked.Done() },
			LeaseLost: func(_ *client.Delivery, err error) { lost <- err },
		})
		w := startOneWorker(t, testenv.Start(t).Client(), hooks, client.HandlerTimeout(time.Second), client.Visibility(10*time.Second), client.AutoExtend(0))
		w.requireAfter(time.Minute, w.send("hang"), protocol.StateDead, "")
		require.Len(t, lost, 1)
		<-lost
		unblock()
		w.requireAfter(time.Second, w.send("return"), protocol.StateAcked, "")
	})
}

func TestWorkWithoutATimeoutReportsHungWorkersAndRecovers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		logged := &system.Output{}
		defer log.SetOutput(log.Writer())
		log.SetOutput(logged)
		c := testenv.Start(t).Client(client.Logger(slog.New(slog.DiscardHandler)))
		w := startOneWorker(t, c, client.Visibility(time.Second), client.AutoExtend(0))
		w.send("hang")
		next := w.send("return")
		w.requireAfter(time.Minute, next, protocol.StateReady, "")
		require.Contains(t, logged.String(), "HANDLERS_HUNG")
		w.resume()
		w.requireAfter(time.Minute, next, protocol.StateAcked, "")
		require.Empty(t, w.result)
	})
}

func TestWorkDrainTimeoutReleasesTheJobOfAHungHandler(t *testing.T) {
	for _, timeout := range []time.Duration{0, time.Hour} {
		testenv.Run(t, func(t *testing.T) {
			w := startOneWorker(t, testenv.Start(t).Client(), client.DrainTimeout(time.Second), client.HandlerTimeout(timeout))
			job := w.send("hang")
			w.requireAfter(time.Second, job, protocol.StateLeased, "")
			w.stop()
			w.requireAfter(5*time.Second, job, protocol.StateReady, "")
			if timeout == 0 {
				require.Empty(t, w.result, "Work waits for a handler without a timeout")
				w.resume()
			}
			var unfinished *client.UnfinishedError
			require.ErrorAs(t, <-w.result, &unfinished)
			require.Len(t, unfinished.Deliveries, 1)
		})
	}
}

func TestWorkKeepsTheCauseAndTheStackOfALongFailure(t *testing.T) {
	for job, want := range map[string]string{"fail": "request failed; caused by connection refused", "panic": "work_hung_test.go"} {
		testenv.Run(t, func(t *testing.T) {
			c := testenv.Start(t).Client()
			w := startOneWorker(t, c)
			w.requireAfter(time.Second, w.send(job), protocol.StateDead, "")
			for letter, err := range c.Read(t.Context(), "t.dlq", client.From(protocol.Start)) {
				require.NoError(t, err)
				require.Contains(t, string(letter.Headers), want)
				break
			}
		})
	}
}

func TestWorkLeavesAFrozenNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{})
		w := startOneWorker(t, c.Client())
		c.Settle()
		c.Transfer("t", 0, c.Nodes[0])
		w.requireAfter(3*time.Second, w.send("return"), protocol.StateAcked, "")
		c.Nodes[0].Freeze()
		limit := time.Now().Add(5 * time.Second)
		job := w.send("return")
		w.requireAfter(time.Until(limit), job, protocol.StateAcked, "")
		c.Heal()
	})
}
