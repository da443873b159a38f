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
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func warningsTo(log *bytes.Buffer) client.Option {
	return client.Logger(slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn})))
}

func TestARevisionMakesEnsureComplete(t *testing.T) {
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
		filter := func() string {
			info, err := c.DescribeSubscription(t.Context(), "t", "q")
			require.NoError(t, err)
			return info.Spec.Match
		}
		require.Empty(t, ensure(client.Rate(5, time.Second), client.DeadExpired(), client.Match("type=a"), client.Revision(2)))
		require.Empty(t, ensure(client.MaxAttempts(3)))
		require.NotContains(t, ensure(client.Revision(1)), "stay")
		require.Equal(t, "type=a", filter())
		for _, complete := range []client.QueueOption{client.Revision(3), client.Complete()} {
			ensure(client.Match("type=a"))
			require.Contains(t, ensure(complete), `could remove or move messages: dead_expired=yes"`)
			require.Empty(t, filter())
		}
		require.Contains(t, ensure(client.Revision(1)), "revision 3 is in force")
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

		want["revision"], want["partitions"], want["retention"], want["cleanup"] = 3, 4, 0, uint64(protocol.CleanupCompact)
		want["require_match"] = 1
		require.Equal(t, want, ensure(client.TopicPartitions(2), client.TopicRevision(3)))
		require.Contains(t, log.String(), "could remove or move messages: cleanup=compact require_match=yes partitions=4")

		_, err := client.TopicSettings(client.TopicComplete())
		require.ErrorIs(t, err, protocol.BadRequest)
	})
}

func TestTheRevisionInForceResetsNoSettingOfATopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client(warningsTo(new(bytes.Buffer)))
		maxIDs := func(options ...client.TopicOption) uint64 {
			info, err := c.EnsureTopic(t.Context(), "t", options...)
			require.NoError(t, err)
			value, _ := info.Settings.Get(protocol.SettingMaxIDs)
			return value
		}
		require.EqualValues(t, 777, maxIDs(client.TopicMaxIDs(777), client.TopicRevision(1)))
		require.EqualValues(t, 777, maxIDs(client.TopicRevision(1)))
		require.NotEqualValues(t, 777, maxIDs(client.TopicRevision(2)))
	})
}
