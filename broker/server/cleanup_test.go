package server_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func (p *peer) cleanup(op protocol.Opcode, flags uint16, topic string, m message) []protocol.CleanupItem {
	p.t.Helper()
	var reply protocol.CleanupReply
	h, b := p.call(op, flags, 0, topic, m)
	require.NoError(p.t, reply.Decode(p.must(h, b)))
	require.Equal(p.t, int(h.RecordCount()), len(reply.Items))
	return reply.Items
}

func TestCleanupTargetsOnePartitionOrAll(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", protocol.Setting{ID: protocol.SettingPartitions, Value: 3}, protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)})
		p.create("plain")
		all := &protocol.TopicCompact{Partition: protocol.AllPartitions}
		items := p.cleanup(protocol.OpTopicCompact, protocol.CleanupPreview, "t", all)
		require.Len(t, items, 3)
		for i, it := range items {
			require.Equal(t, protocol.CleanupItem{Partition: uint32(i)}, it, "nobody has compacted it")
		}
		items = p.cleanup(protocol.OpTopicCompact, 0, "t", &protocol.TopicCompact{Partition: 2})
		require.Equal(t, []protocol.CleanupItem{{Partition: 2, State: protocol.CleanupQueued}}, items)
		synctest.Wait()
		require.EqualValues(t, 1, p.cleanup(protocol.OpTopicCompact, protocol.CleanupPreview, "t", &protocol.TopicCompact{Partition: 2})[0].Runs)
		require.Zero(t, p.cleanup(protocol.OpTopicCompact, protocol.CleanupPreview, "t", all)[0].Runs)
		require.Equal(t, protocol.BadRequest, p.refused(p.call(protocol.OpTopicCompact, 0, 0, "plain", all)).Code)
		require.Equal(t, protocol.UnknownPartition, p.refused(p.call(protocol.OpTopicCompact, 0, 0, "t", &protocol.TopicCompact{Partition: 3})).Code)
		require.Equal(t, protocol.UnknownTopic, p.refused(p.call(protocol.OpTopicTrim, 0, 0, "none", &protocol.TopicTrim{})).Code)
		require.Equal(t, protocol.Unsupported, p.refused(p.call(protocol.OpTopicTrim, 4, 0, "t", &protocol.TopicTrim{})).Code)
		require.Equal(t, protocol.BadRequest, p.refused(p.call(protocol.OpTopicTrim, protocol.CleanupExact, 0, "t", &protocol.TopicTrim{To: protocol.End})).Code)
		require.Equal(t, protocol.BadRequest, p.refused(p.call(protocol.OpTopicTrim, protocol.CleanupExact|protocol.CleanupPreview, 0, "t", &protocol.TopicTrim{To: protocol.At(0)})).Code)

		o := p.open("plain", 0)
		p.publish(o.Handle, protocol.LevelTopic, "a", "b", "c")
		trim := &protocol.TopicTrim{Partition: 0, To: protocol.End}
		would := p.cleanup(protocol.OpTopicTrim, protocol.CleanupPreview, "plain", trim)
		require.Equal(t, uint64(3), would[0].Records)
		require.Zero(t, p.info("plain").Partitions[0].Start)
		require.Equal(t, uint64(3), p.cleanup(protocol.OpTopicTrim, 0, "plain", trim)[0].Start)
		require.Equal(t, uint64(3), p.info("plain").Partitions[0].Start)
		require.Equal(t, protocol.OffsetOutOfRange, p.refused(p.call(protocol.OpTopicTrim, 0, 0, "plain", &protocol.TopicTrim{To: protocol.At(9)})).Code)
		items = p.cleanup(protocol.OpTopicTrim, 0, "t", &protocol.TopicTrim{Partition: protocol.AllPartitions, To: protocol.At(9)})
		require.Len(t, items, 3)
		require.Equal(t, protocol.OffsetOutOfRange, items[1].Status, "each partition for itself")
	})
}
