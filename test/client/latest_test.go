package client_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// sendWithKey publishes messages with one key to the topic t, and returns the answer to the last.
func sendWithKey(t *testing.T, c *client.Client, messages ...client.Message) (last client.Ack) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for _, m := range messages {
		m.Topic, m.Key = "t", []byte("k")
		last, err = p.Send(t.Context(), m)
		require.NoError(t, err)
	}
	return last
}

// valuesRun works a queue for a minute, and returns the values of its jobs.
func valuesRun(t *testing.T, q *client.Queue) (values []string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
		values = append(values, string(d.Value))
		return nil
	}))
	return values
}

func TestReplacedJobsStayReplacedHoweverTheNewerOneEnds(t *testing.T) {
	act := func(op protocol.Opcode) func(*testing.T, *client.Client, client.Ack) {
		return func(t *testing.T, c *client.Client, newest client.Ack) {
			results, err := jobs.Act(t.Context(), c, op, "t", "q", []protocol.Address{{Topic: "t", Offset: newest.Offset}})
			require.NoError(t, err)
			require.Equal(t, jobs.Done, results[0].Outcome)
		}
	}
	for name, end := range map[string]func(*testing.T, *client.Client, client.Ack){
		"cancel":                 act(protocol.OpMessageCancel),
		"purge":                  act(protocol.OpMessagePurge),
		"dead-letter":            act(protocol.OpMessageDead),
		"expiry at a lease":      func(*testing.T, *client.Client, client.Ack) { testenv.Sleep(20 * time.Millisecond) },
		"expiry without workers": func(*testing.T, *client.Client, client.Ack) { testenv.Sleep(time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := testenv.Start(t).Client()
				q := controlledQueue(t, c, "t", client.Latest())
				_, err := q.Ensure(t.Context())
				require.NoError(t, err)
				newest := sendWithKey(t, c, client.Message{Value: []byte("v1")}, client.Message{Value: []byte("v2")},
					client.Message{Value: []byte("v3"), TTL: 10 * time.Millisecond})
				end(t, c, newest)
				require.Empty(t, valuesRun(t, q))
				first, err := q.Status(t.Context(), client.JobAt(0, 0))
				require.NoError(t, err)
				require.Equal(t, newest.Offset, first.SupersededBy)
			})
		})
	}
}

func TestCancelReadsTheKeysOfABacklogThatTakesSeveralSteps(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const backlog = 10_000 // one step discards 4,000
		c := testenv.Start(t).Client()
		q := controlledQueue(t, c, "t", client.Latest())
		_, err := q.Ensure(t.Context())
		require.NoError(t, err)
		publishForTenants(t, c, "t", 0, 1, backlog)
		_, err = q.Cancel(t.Context(), client.JobAt(0, backlog-1))
		require.NoError(t, err)
		require.Empty(t, valuesRun(t, q))
	})
}

func TestDelayedJobsReplaceEachOtherBehindANewerOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		var messages []client.Message
		for i, delay := range []time.Duration{time.Second, 2 * time.Second, 0} {
			messages = append(messages, client.Message{Value: fmt.Append(nil, "v", i+1), Delay: delay})
		}
		sendWithKey(t, c, messages...)
		testenv.Sleep(3 * time.Second)
		require.Equal(t, []string{"v3", "v2"}, valuesRun(t, controlledQueue(t, c, "t", client.Latest())))
	})
}
