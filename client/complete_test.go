package client_test

import (
	"bytes"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

func warningsTo(log *bytes.Buffer) client.Option {
	return client.Logger(slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn})))
}

func TestEnsureWarnsOfWhatStays(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log bytes.Buffer
		c := testenv.Start(t).Client(warningsTo(&log))
		ensure := func(options ...client.QueueOption) (warnings string) {
			log.Reset()
			q, err := c.Queue("t", "q", options...)
			require.NoError(t, err)
			_, err = q.Ensure(t.Context())
			require.NoError(t, err)
			return log.String()
		}
		require.Empty(t, ensure(client.Rate(5, time.Second), client.NoRetain(), client.Match("type=a"), client.Revision(2), client.Complete()))
		require.Empty(t, ensure(), "it only needs the queue to exist")
		require.NotContains(t, ensure(client.Revision(1)), "stay")
		require.Contains(t, ensure(client.MaxAttempts(3)), "rate=5/s retain=no match=type=a; to restore their defaults, add client.Complete()")
		require.Empty(t, ensure(client.Complete()))
		require.Contains(t, ensure(client.Revision(1)), "revision 2 is in force")
	})
}

func TestACompleteTopicGetsTheBrokersDefaultsAndLosesNoMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log bytes.Buffer
		configure := func(o *broker.Options) {
			o.Topic = protocol.TopicSettings{{ID: protocol.SettingMaxMessageBytes, Value: 4096}}
		}
		c := testenv.Start(t, brokertest.Options{Broker: configure}).Client(warningsTo(&log))
		ensure := func(options ...client.TopicOption) map[string]uint64 {
			log.Reset()
			info, err := c.EnsureTopic(t.Context(), "t", options...)
			require.NoError(t, err)
			values := map[string]uint64{}
			for _, s := range info.Settings {
				values[s.ID.Spec().Name] = s.Value
			}
			return values
		}
		want := ensure(client.TopicPartitions(2), client.TopicRevision(1), client.TopicComplete())
		require.Empty(t, log.String())
		second := ensure(client.TopicPartitions(4), client.TopicMaxMessageBytes(9000), client.TopicTTL(time.Hour), client.TopicRequireMatch(true),
			client.TopicRetention(0), client.TopicCleanup(protocol.CleanupCompact), client.TopicRevision(2))
		require.Equal(t, second, ensure(client.TopicRevision(1), client.TopicComplete()))

		ensure(client.TopicRevision(3))
		require.Contains(t, log.String(), "max_message_bytes=9000 ttl=1h cleanup=compact require_match=yes; to restore")

		want["revision"], want["partitions"], want["retention"], want["cleanup"] = 3, 4, 0, uint64(protocol.CleanupCompact)
		require.Equal(t, want, ensure(client.TopicPartitions(2), client.TopicRevision(3), client.TopicComplete()))
		require.Contains(t, log.String(), "could remove or move messages: cleanup=compact partitions=4")

		_, err := client.TopicSettings(client.TopicComplete())
		require.ErrorIs(t, err, protocol.BadRequest)
	})
}
