package integrationtest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// requireKeysStay checks that every way to move the keys of the topic is refused for a reason.
func requireKeysStay(t *testing.T, c *client.Client, reason string) {
	t.Helper()
	more := client.TopicPartitions(manyPartitions + 1)
	for _, change := range [][]client.TopicOption{{more}, {more, client.TopicIDWindow(0)}, {client.TopicKeyHash(protocol.KeyHashCRC32)}} {
		_, err := c.EnsureTopic(t.Context(), "jobs", change...)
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
				_, err = c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(manyPartitions+1))
				require.NoError(t, err)
			})
		})
	}
}

func TestTheKeysOfACompactedTopicDoNotMove(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		compact := client.TopicCleanup(protocol.CleanupCompact)
		_, err := c.EnsureTopic(t.Context(), "jobs", compact, client.TopicKeyHash(protocol.KeyHashXXH64))
		require.NoError(t, err, "it is empty")
		publishTo(t, c, 5, 5, 1)
		requireKeysStay(t, c, "it is compacted")
	})
}

func TestKeysMoveUnderAQueueThatIgnoresThem(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		jobQueue(t, c, 10, client.Fair())
		_, err := c.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(manyPartitions+1))
		require.NoError(t, err)
	})
}
