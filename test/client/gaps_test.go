package client_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// TestCompactionGapBeforeControlRecordsIsNotDamage has compaction take the messages of a segment that ends
// in control records, and a whole one of them follows: what comes behind them is
// no damage.
func TestCompactionGapBeforeControlRecordsIsNotDamage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		_, err := c.CreateTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)},
			{ID: protocol.SettingSegmentBytes, Value: 64 << 10}, {ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}}, false)
		require.NoError(t, err)
		p := producer(t, c)
		send := func(key string) {
			t.Helper()
			_, err := p.Send(within(t), client.Message{Topic: "t", Key: []byte(key), Value: make([]byte, 900)})
			require.NoError(t, err)
		}
		for range 60 {
			send("same")
		}
		for i := range 500 { // to the end of the segment, and all of the next one
			require.NoError(t, c.CommitGroup(within(t), strings.Repeat("g", 200), "t", map[uint32]uint64{0: uint64(i % 60)}))
		}
		send("same")
		for i := range 150 {
			send(fmt.Sprint(i))
		}
		started, err := c.CompactTopic(within(t), "t", protocol.AllPartitions)
		require.NoError(t, err)
		_, err = c.AwaitCompaction(within(t), "t", started, nil)
		require.NoError(t, err)
		read := 0
		for _, err := range c.Read(within(t), "t", client.From(protocol.Start), client.Until(protocol.End)) {
			require.NoError(t, err)
			read++
		}
		require.Less(t, read, 200, "compaction took some")
		require.GreaterOrEqual(t, read, 151)
	})
}
