package replay

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

// fillTwoPartitions creates a topic with five messages in each of two partitions.
func fillTwoPartitions(t *testing.T, cl *client.Client, topic string) {
	t.Helper()
	made(t, cl, topic, partitions(2))
	var list []client.Message
	for i := range uint32(10) {
		list = append(list, client.Message{Topic: topic, Value: []byte("v"), Partition: client.Partition(i % 2)})
	}
	send(t, cl, list...)
}

func TestReplayFailsWhenEitherTopicIsRecreated(t *testing.T) {
	for _, topic := range []string{"t", "u"} {
		t.Run(topic, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				cl := open(t, b)
				fillTwoPartitions(t, cl, "t")
				result := make(chan outcome)
				go func() { result <- talk(t.Context(), b, "t", "--into", "u", "--rate", "1/s") }()
				testenv.Sleep(2500 * time.Millisecond)
				require.NoError(t, cl.DeleteTopic(t.Context(), topic))
				fillTwoPartitions(t, cl, topic)
				got := <-result
				require.Equal(t, cli.ExitNotFound, got.code, got.stderr)
			})
		})
	}
}

func TestResumeDoesNotCountCopiesOfADeletedTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		fillTwoPartitions(t, cl, "t")
		must(t, b, "t", "--into", "u")
		testenv.Sleep(time.Second)
		require.NoError(t, cl.DeleteTopic(t.Context(), "t"))
		fillTwoPartitions(t, cl, "t")
		require.EqualValues(t, 10, must(t, b, "t", "--into", "u").Records)
		require.Zero(t, must(t, b, "t", "--into", "u").Records)
	})
}
