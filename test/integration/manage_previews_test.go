package integration

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// publishForPreview stores n messages in the topic t.
func publishForPreview(t *testing.T, c *client.Client, n int) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for range n {
		_, err := p.Send(t.Context(), client.Message{Topic: "t", Value: []byte("v")})
		require.NoError(t, err)
	}
}

func TestASeekToTheStartFollowsAStartThatHasMovedSinceThePreview(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		publishForPreview(t, c, 3)
		seek, err := manage.PreviewSeek(t.Context(), c, "g", "t", []protocol.OffsetsItem{{Position: protocol.Start}})
		require.NoError(t, err)
		_, err = c.TrimTopic(t.Context(), "t", 0, protocol.At(2), false)
		require.NoError(t, err)

		require.NoError(t, seek.Apply(t.Context(), c))
		require.EqualValues(t, 2, seek.Moves[0].After)
	})
}

func TestThePreviewOfATrimWarnsOfLossesThatItCouldNotCount(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		publishForPreview(t, c, 1)
		trimmed, err := c.TrimTopic(t.Context(), "t", 0, protocol.End, true)
		require.NoError(t, err)
		b.Fail("LOSS_PREVIEW", 100, protocol.Internal)

		losses := manage.PreviewTrimLosses(t.Context(), c, "t", trimmed)
		require.Equal(t, []string{"unfinished jobs and unread messages could not be counted in 1 partition"},
			losses.Warnings())
	})
}

func TestThePreviewOfADeletionWarnsOfAPartitionThatDidNotOpen(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		b := testenv.Start(t, brokertest.Options{Dir: dir})
		c := b.Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(2))
		require.NoError(t, err)
		queue := protocol.SubscriptionSpec{Name: "q"}
		_, err = c.CreateSubscription(t.Context(), "t", queue, false)
		require.NoError(t, err)

		b.Stop()
		logs, err := filepath.Glob(filepath.Join(dir, "*", "*", "1"))
		require.NoError(t, err)
		require.Len(t, logs, 1)
		require.NoError(t, os.RemoveAll(logs[0]))
		require.NoError(t, os.WriteFile(logs[0], nil, 0o600)) // a file in place of the directory
		b.Resume()

		discard, err := manage.PreviewQueueDeletion(t.Context(), b.Client(), "t", "q")
		require.NoError(t, err)
		require.Equal(t, []string{"More may be discarded in 1 partition that could not be counted in full."},
			discard.Warnings)
	})
}
