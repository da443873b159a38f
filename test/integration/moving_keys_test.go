package integration

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func requireKeysMove(t *testing.T, c *client.Client) {
	t.Helper()
	info, err := c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(manyPartitions+1))
	require.NoError(t, err)
	require.Len(t, info.Partitions, manyPartitions+1)
}

// requireKeysStay checks that every way to move the keys of the topic is refused for a reason.
func requireKeysStay(t *testing.T, c *client.Client, reason string) {
	t.Helper()
	more := client.TopicPartitions(manyPartitions + 1)
	for _, change := range [][]client.TopicOption{{more}, {more, client.TopicIDWindow(0)}, {client.TopicKeyHash(protocol.KeyHashCRC32)}} {
		settings, err := client.TopicSettings(change...)
		require.NoError(t, err)
		_, err = c.AlterTopic(t.Context(), "jobs", settings)
		require.ErrorIs(t, err, protocol.BadRequest)
		require.ErrorContains(t, err, reason)
	}
}

func TestKeysMoveOnlyAfterAQueueThatRelatesThemHasDrained(t *testing.T) {
	for name, option := range map[string]client.QueueOption{"ordered": client.Ordered(), "key_in_flight": client.KeyInFlight(2), "latest": client.Latest()} {
		t.Run(name, func(t *testing.T) {
			onManyPartitions(t, func(t *testing.T, c *client.Client) {
				q := jobQueue(t, c, 0, option)
				publishTo(t, c, 5, 5, 3)
				testenv.Sleep(6 * time.Second)
				requireKeysStay(t, c, `queue "q" has unfinished jobs, because the setting `+name)

				startWorkers(t, q, 1, nil)
				publishTo(t, c, 5, 5, 1)
				testenv.Sleep(time.Second)
				requireKeysStay(t, c, "is still getting jobs")

				p, err := c.NewProducer()
				require.NoError(t, err)
				_, err = p.Send(t.Context(), client.Message{Topic: "jobs", Key: []byte("k"), Delay: 7 * time.Second})
				require.NoError(t, err)
				require.NoError(t, p.Close(t.Context()))
				testenv.Sleep(6 * time.Second)
				requireKeysStay(t, c, "waits for delayed jobs")

				testenv.Sleep(7 * time.Second)
				requireKeysMove(t, c)
			})
		})
	}
}

func TestKeysStayWhileACancelledJobIsRunning(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		q := jobQueue(t, c, 0, client.Ordered(), client.Visibility(time.Hour))
		publishTo(t, c, 5, 5, 1)
		finish := make(chan struct{})
		startWorkers(t, q, 1, func(context.Context, *client.Delivery) error {
			select {
			case <-finish:
			case <-t.Context().Done():
			}
			return nil
		})
		testenv.Sleep(6 * time.Second)
		_, err := q.Cancel(t.Context(), client.JobAt(5, 0))
		require.NoError(t, err)
		requireKeysStay(t, c, "may still be running a cancelled job")

		close(finish)
		testenv.Sleep(time.Second)
		requireKeysMove(t, c)
	})
}

func TestTheKeysOfACompactedTopicDoNotMove(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		compact := client.TopicCleanup(protocol.CleanupCompact)
		_, err := c.EnsureTopic(t.Context(), "jobs", compact, client.TopicKeyHash(protocol.KeyHashXXH64))
		require.NoError(t, err, "it is empty")
		publishTo(t, c, 5, 5, 1)
		requireKeysStay(t, c, "it is compacted")
		_, err = c.AlterTopicAllowingReorder(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: manyPartitions + 1}})
		require.ErrorContains(t, err, "it is compacted")
	})
}

func TestKeysMoveUnderAQueueThatIgnoresThem(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		jobQueue(t, c, 10, client.Fair())
		requireKeysMove(t, c)
	})
}

func TestKeysMoveOnlyAfterGroupsHaveReadThem(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		publishTo(t, c, 0, 5, 3)
		seekGroup(t, c, protocol.Start)
		requireKeysStay(t, c, `the group "g" has unread messages with keys`)

		seekGroup(t, c, protocol.End)
		jobQueue(t, c, 500) // it publishes messages without keys
		requireKeysMove(t, c)
	})
}

func TestKeysMoveIfTheCallerGivesUpTheirOrder(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		jobQueue(t, c, 0, client.KeyInFlight(1))
		publishTo(t, c, 0, 5, 3)
		seekGroup(t, c, protocol.Start)
		p, err := c.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "jobs", Key: []byte("k"), Delay: 30 * 24 * time.Hour})
		require.NoError(t, err)
		require.NoError(t, p.Close(t.Context()))
		requireKeysStay(t, c, "--allow-reorder")

		more := protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: manyPartitions + 1}}
		info, err := c.AlterTopicAllowingReorder(t.Context(), "jobs", more)
		require.NoError(t, err)
		require.Len(t, info.Partitions, manyPartitions+1)
	})
}

func TestABacklogDoesNotKeepAProgramFromDeclaringItsTopic(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		declare := func(maxIDs int, more ...client.TopicOption) {
			options := append(more, client.TopicPartitions(manyPartitions+1), client.TopicMaxIDs(maxIDs))
			info, err := c.EnsureTopic(t.Context(), "jobs", options...)
			require.NoError(t, err)
			require.Len(t, info.Partitions, manyPartitions)
			applied, _ := info.Settings.Get(protocol.SettingMaxIDs)
			require.EqualValues(t, maxIDs, applied)
		}
		publishTo(t, c, 0, 5, 3)
		seekGroup(t, c, protocol.Start)
		declare(777)

		seekGroup(t, c, protocol.End)
		jobQueue(t, c, 0, client.Ordered())
		declare(888, client.TopicRevision(1))
	})
}

// seekGroup moves the group g in all partitions of the topic jobs.
func seekGroup(t *testing.T, c *client.Client, to protocol.Position) {
	t.Helper()
	var items []protocol.OffsetsItem
	for n := range uint32(manyPartitions) {
		items = append(items, protocol.OffsetsItem{Partition: n, Position: to})
	}
	_, err := c.SeekGroup(t.Context(), "g", "jobs", items, false)
	require.NoError(t, err)
}
