package compat

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// valuesFrom returns what a stream reader gets from an offset to the end.
func valuesFrom(t *testing.T, c *client.Client, topic string, offset uint64) (values []string) {
	t.Helper()
	for r, err := range c.Read(t.Context(), topic, client.From(protocol.At(offset)), client.Until(protocol.End)) {
		require.NoError(t, err)
		values = append(values, string(r.Value))
	}
	return values
}

// workAsGroup returns the values that a member of the group gets within a minute.
func workAsGroup(t *testing.T, group *client.Group) (values []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := group.Work(ctx, func(_ context.Context, records []*client.Record) error {
		for _, r := range records {
			values = append(values, string(r.Value))
		}
		return nil
	})
	require.NoError(t, err)
	return values
}

func TestGroupLettersOfTheReleaseReturnOnlyToTheirGroup(t *testing.T) {
	eachCopy(t, "0.10.0", "letters", func(t *testing.T, c *client.Client) {
		for _, round := range storedRounds {
			topic := "readings-" + round
			group, err := c.JoinGroup("totals-"+round, []string{topic})
			require.NoError(t, err)
			before := workAsGroup(t, group) // this shows the broker that the group's reader is no Kafka client
			group, err = c.JoinGroup("totals-"+round, []string{topic})
			require.NoError(t, err)
			_, err = group.Redrive(t.Context(), client.RedriveOptions{})
			require.NoError(t, err)
			require.Equal(t, []string{"bad-redriven", "bad-waiting"}, append(before, workAsGroup(t, group)...))
			require.Equal(t, []string{"bad-redriven", "bad-waiting", "good"}, valuesFrom(t, c, topic, 0))
		}
	})
}

func TestKeyRatesAndPurgesOfTheReleaseAreKept(t *testing.T) {
	eachCopy(t, "0.10.0", "limits", func(t *testing.T, c *client.Client) {
		for _, round := range storedRounds {
			topic := "calls-" + round
			info, err := c.DescribeSubscription(t.Context(), topic, "q")
			require.NoError(t, err)
			counts, _ := manage.CountsOf(t.Context(), c, topic, &info, nil)
			require.EqualValues(t, 2, counts.Purged)
			testenv.Sleep(time.Minute) // each key has a token then
			require.ElementsMatch(t, []string{"ann-0#1", "bob-0#1"}, workOn(t, c, topic, "q", 3))
		}
	})
}

// sendWithHeader publishes a message with one header.
func sendWithHeader(t *testing.T, c *client.Client, m client.Message, name, value string) (client.Ack, error) {
	t.Helper()
	p, err := c.NewProducer()
	require.NoError(t, err)
	m.Headers = []client.Header{{Name: name, Value: []byte(value)}}
	return p.Send(t.Context(), m)
}

func TestIDsOfTheReleaseHoldAfterItsTopicHasGrown(t *testing.T) {
	eachCopy(t, "0.10.0", "limits", func(t *testing.T, c *client.Client) {
		for _, round := range storedRounds {
			repeat := client.Message{Topic: "payments-" + round, ID: "payment", Value: []byte("paid")}
			ack, err := sendWithHeader(t, c, repeat, "currency", "EUR")
			require.NoError(t, err)
			require.True(t, ack.Duplicate)
			_, err = sendWithHeader(t, c, repeat, "currency", "USD")
			require.ErrorIs(t, err, protocol.IDConflict)
		}
	})
}

func TestAPartitionThatTheReleaseThinnedKeepsItsJob(t *testing.T) {
	eachCopy(t, "0.10.0", "thinned", func(t *testing.T, c *client.Client) {
		require.Equal(t, []string{"new"}, valuesFrom(t, c, "thinned", 201))
		testenv.Sleep(time.Hour) // the job is snoozed
		require.ElementsMatch(t, []string{"snoozed#1", "new#1"}, workOn(t, c, "thinned", "q", 3))
	})
}

// Release 0.9.0 remembered no headers with an ID, and its compaction lets a redriven copy replace the original.
func TestIDsAndCopiesInTheFormsOf090KeepTheirMeaning(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		dir := unpack(t, "0.10.0/held-0.9.0-visible-copy")
		afterStop(t, dir)
		c := testenv.Start(t, brokertest.Options{Dir: filepath.Join(dir, "data")}).Client()
		repeat := client.Message{Topic: "kv", ID: "first", Key: []byte("k"), Value: []byte("v")}
		ack, err := sendWithHeader(t, c, repeat, "type", "placed")
		require.NoError(t, err)
		require.True(t, ack.Duplicate)

		_, err = c.AlterTopic(t.Context(), "kv", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}})
		require.NoError(t, err)
		testenv.Sleep(time.Minute)
		started, err := c.CompactTopic(t.Context(), "kv", 0)
		require.NoError(t, err)
		_, err = c.AwaitCompaction(t.Context(), "kv", started, nil)
		require.NoError(t, err)
		require.Equal(t, []string{"v", "last"}, valuesFrom(t, c, "kv", 0))
		require.Equal(t, []string{"v", "last"}, valuesFrom(t, c, "kv", 1), "the copy has replaced the original")

		_, err = c.CreateSubscription(t.Context(), "kv", protocol.SubscriptionSpec{Name: "new", From: protocol.Start}, false)
		require.NoError(t, err)
		require.Equal(t, []string{"v#1", "last#1"}, workOn(t, c, "kv", "new", 2))
	})
}
