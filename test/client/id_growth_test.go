package client_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// numberedIDs returns the text of n messages for idTopic.send.
func numberedIDs(prefix string, n int, value string) string {
	var texts []string
	for i := range n {
		texts = append(texts, fmt.Sprintf("%s%d=%s", prefix, i, value))
	}
	return strings.Join(texts, " ")
}

// asRepeats returns the outcomes that the repeats of stored messages must have.
func asRepeats(outcomes string) string { return "=" + strings.ReplaceAll(outcomes, " ", " =") }

// movingID returns an ID whose partition differs among two numbers of partitions.
func movingID(before, after uint32) string {
	for i := 0; ; i++ {
		id := fmt.Append(nil, "moving", i)
		if protocol.PartitionOf(id, before) != protocol.PartitionOf(id, after) {
			return string(id)
		}
	}
}

func TestRepeatsFindTheirOriginalsAfterATopicHasGrown(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		early, later := numberedIDs("early", 40, "v"), numberedIDs("later", 40, "v")
		first := x.send(early)
		require.NoError(x, x.set(client.TopicPartitions(3)))
		require.Equal(x, asRepeats(first), x.send(early))
		second := x.send(later)
		require.Contains(x, second, "t/2@")

		require.NoError(x, x.set(client.TopicPartitions(7)))
		x.b.Restart(false)
		testenv.Sleep(9 * time.Minute)
		require.Equal(x, asRepeats(first+" "+second), x.send(early+" "+later))
		for i, outcome := range strings.Fields(x.send(numberedIDs("early", 40, "other"))) {
			require.Equal(x, fmt.Sprintf("early%d!%s", i, strings.Fields(first)[i]), outcome)
		}

		testenv.Sleep(2 * time.Minute)
		require.NotContains(x, x.send(early), "=", "the window has ended")
	}, client.TopicPartitions(2))
}

func TestRepeatsOfDelayedMessagesFindTheirTicketsAfterATopicHasGrown(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		m := withID(movingID(2, 3) + "=v")
		m.Delay = time.Hour
		first, err := producer(x.T, x.c).Send(x.Context(), m)
		require.NoError(x, err)
		require.NoError(x, x.set(client.TopicPartitions(3)))

		p := producer(x.T, x.c)
		repeat, err := p.Send(x.Context(), m)
		require.NoError(x, err)
		first.Duplicate = true
		require.Equal(x, first, repeat)

		_, err = x.c.CancelScheduled(x.Context(), "t", repeat.Partition, repeat.Ticket)
		require.NoError(x, err)
		repeat, err = p.Send(x.Context(), m)
		require.True(x, testenv.RefusedAsCancelled(x.T, repeat, err))
	}, client.TopicPartitions(2))
}

func TestAProducerThatMissedTheGrowthGoesOnWithoutDuplicates(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		id := movingID(1, 4)
		stale := producer(x.T, x.c)
		_, err := stale.Send(x.Context(), withID("opens=v"))
		require.NoError(x, err)
		require.NoError(x, x.set(client.TopicPartitions(4)))

		ack, err := stale.Send(x.Context(), withID(id+"=v"))
		require.NoError(x, err)
		require.Equal(x, "t/0@1", ack.String(), "it has chosen among the former partitions")
		require.Equal(x, "=t/0@1", x.send(id+"=v"))

		// The first copy goes to the new partition, and the repeat to the former one.
		for i := range 20 {
			text := fmt.Sprint("new", i, "=v")
			first := x.publish([]client.Message{withID(text)}, client.Linger(0))[0]
			require.Equal(x, "="+first, outcomeText(stale.Send(x.Context(), withID(text))))
		}
	})
}

func TestTheIDOfAMessageThatNamesItsPartitionCountsOnlyThere(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		require.NoError(x, x.set(client.TopicPartitions(2)))
		var copies []client.Message
		for n := range uint32(2) {
			m := withID("broadcast=v")
			m.Partition = client.Partition(n)
			copies = append(copies, m)
		}
		require.Equal(x, []string{"t/0@0", "t/1@0"}, x.publish(copies))
	})
}

// A partition's own message counts before another's that only shares the ID.
func TestAnIDThatSeveralKeysShareIsStillARepeatAfterGrowth(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		byDigit := client.KeyHash(func(key []byte) uint32 { return uint32(key[0] - '0') })
		var messages []client.Message
		for _, key := range []string{"0", "1", "2", "3"} {
			messages = append(messages, client.Message{Topic: "t", ID: "shared", Key: []byte(key)})
		}
		require.Equal(x, []string{"t/0@0", "t/1@0"}, x.publish([]client.Message{messages[2], messages[3]}, byDigit))
		require.NoError(x, x.set(client.TopicPartitions(3)))
		require.Equal(x, []string{"shared!t/0@0", "shared!t/1@0", "=t/0@0", "=t/1@0"}, x.publish(messages, byDigit))
	}, client.TopicPartitions(2))
}
