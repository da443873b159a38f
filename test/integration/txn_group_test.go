package integration

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// aboveFloor commits offset 2 of three inputs in a transaction, and then offset 3 without one.
func aboveFloor(t *testing.T, c *client.Client) *client.GroupBatch {
	b := puller(t, group(t, c).Batches(t.Context()))()
	require.NoError(t, b.CommitAtAndSend(t.Context(), producer(t, c), 2, to("b", "0+1")))
	require.NoError(t, b.CommitAt(t.Context(), 3))
	return b
}

func requireFloor(t *testing.T, b *client.GroupBatch) {
	t.Helper()
	require.ErrorIs(t, b.CommitAt(t.Context(), 1), protocol.OutOfSequence)
	require.NoError(t, b.CommitAt(t.Context(), 2), "the floor is the transaction's offset, not the position")
}

func TestFloorSurvivesRestarts(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Drain: time.Second})
		c := b.Client()
		prepare(t, c, 3)
		batch := aboveFloor(t, c)
		for _, clean := range []bool{false, true, true, false} { // from the log, then from checkpoints
			b.Restart(clean)
			testenv.Sleep(delay)
			requireFloor(t, batch)
		}
	})
}

func TestFloorSurvivesAFailoverFromACheckpoint(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		prepare(t, c.Client(), 3)
		c.Settle()
		c.Transfer("", 0, c.Nodes[0])
		c.Transfer("in", 0, c.Nodes[1])
		batch := aboveFloor(t, c.Nodes[0].Client())
		topic, err := c.Nodes[1].Broker.Topic("in")
		require.NoError(t, err)
		require.NoError(t, topic.Partitions()[0].Checkpoints().Save(true))
		testenv.Sleep(5 * time.Second) // the followers copy it
		c.Nodes[1].Kill()
		c.Leader("in", 0)
		requireFloor(t, batch)
	})
}

func TestPipelineGetsThroughABacklog(t *testing.T) {
	const records, size = 1200, 5 << 10
	for _, test := range []struct {
		name     string
		compress bool
		frame    int // records
		growth   int // of the results
		refused  bool
	}{
		{"many compressed frames", true, 20, 1, false},
		{"large compressed frames", true, 600, 2, false},
		{"results that outgrow a transaction", false, 100, 10, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := testenv.Start(t).Client()
				prepare(t, c, 0, client.TopicCompress(test.compress), client.TopicMaxMessageBytes(4<<20))
				p := producer(t, c, client.BatchBytes(4<<20), client.Linger(time.Second))
				var want []string
				for i := range records {
					want = append(want, fmt.Sprint(i))
					require.NoError(t, p.Async(client.Message{Topic: "in", Key: []byte(want[i]), Value: make([]byte, size)}, nil))
					if (i+1)%test.frame == 0 {
						require.NoError(t, p.Flush(t.Context()))
					}
				}
				next, refusals, inARow := puller(t, group(t, c).Batches(t.Context())), 0, 0
				for done := uint64(0); done < records; {
					b := next()
					require.Equal(t, done, b.First())
					var out []client.Message
					for r := range b.Records() {
						out = append(out, client.Message{Topic: "b", Key: bytes.Repeat(r.Value, test.growth), Value: slices.Clone(r.Key)})
					}
					require.LessOrEqual(t, len(out)*size, 1<<20)
					if err := b.CommitAndSend(t.Context(), p, out...); err != nil {
						require.ErrorIs(t, err, protocol.TooLarge)
						refusals, inARow = refusals+1, inARow+1
						require.Equal(t, 1, inARow)
						continue
					}
					done, inARow = b.End(), 0
				}
				require.Equal(t, test.refused, refusals > 0)
				require.Equal(t, want, read(t, c, "b"))
			})
		})
	}
}
