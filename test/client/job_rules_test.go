package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// sendKeyed publishes values to the topic t, each with its first letter as the key.
func sendKeyed(t *testing.T, p *client.Producer, values ...string) {
	for _, v := range values {
		_, err := p.Send(t.Context(), client.Message{Topic: "t", Key: []byte(v[:1]), Value: []byte(v)})
		require.NoError(t, err)
	}
}

// rejectAll dead-letters the next n jobs.
func rejectAll(t *testing.T, q *client.Queue, n int) {
	for d, err := range q.Deliveries(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, d.Dead(t.Context(), "rejected in a test"))
		n--
		if n == 0 {
			break
		}
	}
	testenv.Sleep(time.Second)
}

func TestRedriveBringsBackNoReplacedValue(t *testing.T) {
	for _, options := range []client.RedriveOptions{{}, {OnlyFailed: true}} {
		testenv.Run(t, func(t *testing.T) {
			c := testenv.Start(t).Client()
			q, p := createQueue(t, c, protocol.SettingLatest), producer(t, c)
			_, err := p.Send(t.Context(), client.Message{Topic: "t", Key: []byte("d"), Value: []byte("d0"), DeliverAt: time.Now().Add(time.Minute)})
			require.NoError(t, err)
			sendKeyed(t, p, "a1", "b1", "c1", "d1", "e1")
			rejectAll(t, q, 5)
			sendKeyed(t, p, "e2")
			rejectAll(t, q, 1)
			sendKeyed(t, p, "a2", "c2")
			_, err = q.Cancel(t.Context(), client.JobAt(0, 7))
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: "t", Key: []byte("b"), Headers: []client.Header{{Name: jobwire.TypeHeader, Value: []byte("other")}}})
			require.NoError(t, err)
			publishForTenants(t, c, "t", 0, 1, 99) // several steps of the search
			testenv.Sleep(time.Minute)
			require.Subset(t, workOff(t, q), []string{"a2", "d0"})

			stats, err := c.Redrive(t.Context(), "t.dlq", options)
			require.NoError(t, err)
			require.EqualValues(t, 6, stats.Redriven)
			require.ElementsMatch(t, []string{"b1", "d1", "e2"}, workOff(t, q), "d0 was published before d1, and the newer job of b has another type")
			status, err := q.Status(t.Context(), client.JobAt(0, 109))
			require.NoError(t, err)
			require.EqualValues(t, 6, status.SupersededBy, "the copy of a1 names a2")
			status, err = q.Wait(t.Context(), client.JobAt(0, 0))
			require.NoError(t, err)
			require.Equal(t, protocol.StateAcked, status.State)
			require.EqualValues(t, 6, status.Offset, "a wait for a1 leads through its copy to a2")
		})
	}
}

func TestJobInBackoffCanFreeItsKey(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		c := cluster.Client()
		q := controlledQueue(t, c, "t", client.KeyInFlight(1), client.BackoffFreesKey(), client.RetryBackoff(time.Minute, time.Minute))
		_, err := q.Ensure(t.Context())
		require.NoError(t, err)
		p := producer(t, c)
		sendKeyed(t, p, "a1", "a2")
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		require.NoError(t, q.Work(ctx, 2, func(_ context.Context, d *client.Delivery) error {
			if string(d.Value) == "a1" {
				return errors.ErrUnsupported
			}
			require.EqualValues(t, 1, d.Attempt)
			stop()
			return nil
		}))
		requireState(t, q, client.JobAt(0, 0), protocol.StateRetrying)

		cluster.Leader("t", 0).Kill()
		sendKeyed(t, p, "a3")
		require.Equal(t, []string{"a3"}, workOff(t, q), "a new leader applies the rule too")
		testenv.Sleep(time.Minute)
		require.Equal(t, []string{"a1"}, workOff(t, q))
	})
}

func TestPartialChangeIsCheckedAgainstTheSettingsThatStay(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		set := func(id protocol.SettingID, value uint64) error {
			_, err := c.AlterSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", Settings: protocol.SubscriptionSettings{{ID: id, Value: value}}})
			return err
		}
		const minute = 60_000
		require.ErrorContains(t, set(protocol.SettingBackoffMin, 5*minute), "backoff_min must not be longer", "a new queue has the default")
		require.NoError(t, set(protocol.SettingBackoffMax, 60*minute))
		require.NoError(t, set(protocol.SettingBackoffMin, 5*minute))
		require.ErrorContains(t, set(protocol.SettingBackoffMax, 2*minute), "backoff_min must not be longer")
		require.NoError(t, set(protocol.SettingBackoffMin, 100))
		require.NoError(t, set(protocol.SettingBackoffMax, 500))

		require.ErrorContains(t, set(protocol.SettingBackoffFreesKey, 1), "needs key_in_flight")
		require.NoError(t, set(protocol.SettingKeyInFlight, 1))
		require.NoError(t, set(protocol.SettingBackoffFreesKey, 1))
		require.ErrorContains(t, set(protocol.SettingLatest, 1), "latest=no or backoff_frees_key=no")
		require.ErrorContains(t, set(protocol.SettingOrdered, 1), "ordered forbids")
		require.NoError(t, set(protocol.SettingBackoffFreesKey, 0))

		require.NoError(t, set(protocol.SettingLatest, 1))
		require.NoError(t, set(protocol.SettingQuiet, minute))
		_, err := c.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: minute}})
		require.ErrorContains(t, err, "in queue q, messages would expire first")
		_, err = c.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 2 * minute}})
		require.NoError(t, err)
	})
}

func TestRepeatOfACancelledJobIsToldSo(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		c := cluster.Client()
		q, p := createQueue(t, c), producer(t, c)
		send := func(id string, due time.Time) client.Ack {
			ack, err := p.Send(t.Context(), client.Message{Topic: "t", ID: id, DeliverAt: due})
			require.NoError(t, err)
			return ack
		}
		send("kept", time.Time{})
		for _, ack := range []client.Ack{send("ready", time.Time{}), send("due", time.Now().Add(time.Second))} {
			testenv.Sleep(2 * time.Second)
			_, err := q.Cancel(t.Context(), ack.Job())
			require.NoError(t, err)
		}
		requireFlags := func() {
			for id, cancelled := range map[string]bool{"kept": false, "ready": true, "due": true} {
				ack, err := p.Send(t.Context(), client.Message{Topic: "t", ID: id})
				require.Equal(t, cancelled, testenv.RefusedAsCancelled(t, ack, err), id)
			}
		}
		requireFlags()
		cluster.Leader("t", 0).Kill()
		requireFlags()
	})
}

func TestRetentionCountsFromTheEndOfARetainedJob(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const retention = 2 * time.Minute
		cluster := clustertest.Start(t)
		c := cluster.Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicRetention(retention))
		require.NoError(t, err)
		q := createQueue(t, c, protocol.SettingRetain)
		sendKeyed(t, producer(t, c), "a1")
		testenv.Sleep(2 * retention)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, d.AckWithResult(t.Context(), "done"))
			break
		}
		cluster.Leader("t", 0).Kill()
		testenv.Sleep(retention - 10*time.Second)
		status, err := q.Status(t.Context(), client.JobAt(0, 0))
		require.NoError(t, err)
		require.Equal(t, "done", status.Result)
		testenv.Sleep(time.Minute)
		_, err = q.Status(t.Context(), client.JobAt(0, 0))
		require.ErrorIs(t, err, protocol.UnknownJob)
	})
}
