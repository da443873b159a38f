package millrace_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func startInMemory(t *testing.T) *client.Client {
	b, err := millrace.Start(t.Context(), millrace.Options{InMemory: config.MinInMemory})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	return b.Client()
}

func createTopic(t *testing.T, c *client.Client, name string, options ...client.TopicOption) {
	settings, err := client.TopicSettings(options...)
	require.NoError(t, err)
	_, err = c.CreateTopic(t.Context(), name, settings, false)
	require.NoError(t, err)
}

// It is isolated because t.Chdir opens the repository's root, which would tie this package's cached result to the
// modification times of .git and bin.
func TestInMemoryNeverClaimsDurable(t *testing.T) {
	system.Isolated(t, testInMemoryNeverClaimsDurable)
}

func testInMemoryNeverClaimsDurable(t *testing.T) {
	t.Chdir(t.TempDir())
	c := startInMemory(t)
	createTopic(t, c, "strict", client.TopicDurability(protocol.LevelDurable))
	for _, level := range []protocol.Level{protocol.LevelTopic, protocol.LevelDurable, protocol.LevelQuorum} {
		p, err := c.NewProducer(client.Durable(level))
		require.NoError(t, err)
		for _, topic := range []string{"default", "strict"} {
			ack, err := p.Send(t.Context(), client.Message{Topic: topic, Value: []byte("v")})
			require.NoError(t, err)
			require.Equal(t, protocol.LevelWritten, ack.Level, "%s to %s", level, topic)
		}
	}
	files, err := os.ReadDir(".")
	require.NoError(t, err)
	require.Empty(t, files)
}

func TestInMemoryFillsAndRecovers(t *testing.T) {
	system.Test(t)
	for name, m := range map[string]client.Message{
		"small":   {Value: make([]byte, 10_000)},
		"large":   {Value: make([]byte, 1_000_000)},
		"delayed": {Value: make([]byte, 100_000), Delay: time.Hour},
		"with ID": {Value: make([]byte, 100_000), ID: "set below"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, sent := startInMemory(t), 0
			m.Topic = "t"
			for range 2 {
				if sent == 0 || m.Delay > 0 {
					createTopic(t, c, "t", client.TopicPartitions(4))
				}
				p, err := c.NewProducer(client.DeliveryTimeout(2 * time.Second)) // it retries NO_SPACE until then
				require.NoError(t, err)
				stored := -len(m.Value)
				for ; err == nil; stored += len(m.Value) {
					sent++
					if m.ID != "" {
						m.ID = fmt.Sprint(sent)
					}
					_, err = p.Send(t.Context(), m)
				}
				require.ErrorContains(t, err, "NO_SPACE") // the timeout may fall into a retry, whose outcome is then unknown
				require.ErrorContains(t, err, "storage.in_memory")
				require.Greater(t, stored, config.MinInMemory/2)
				require.Less(t, stored, config.MinInMemory*7/8, "half of the reserve is left")
				if m.Delay > 0 { // a trim keeps what waits
					require.NoError(t, c.DeleteTopic(t.Context(), "t"))
					continue
				}
				for partition := range uint32(4) {
					_, err := c.TrimTopic(t.Context(), "t", partition, protocol.End, false)
					require.NoError(t, err)
				}
			}
		})
	}
}

func TestInMemoryRefusesBadOptions(t *testing.T) {
	for want, o := range map[string]millrace.Options{
		"is required":              {},
		"not both":                 {InMemory: config.MinInMemory, DataDir: "d"},
		"must be at least 4194304": {InMemory: 64},
	} {
		_, err := millrace.Start(t.Context(), o)
		require.ErrorContains(t, err, want)
	}
}
