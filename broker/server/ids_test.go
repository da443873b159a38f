package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// withIDs returns a frame of n empty messages that all have the same ID.
func withIDs(t *testing.T, prelude protocol.Prelude, id string, n int) protocol.Frame {
	b := protocol.Batch{Prelude: prelude}
	b.Prelude.MarkIDs(0)
	headers, err := protocol.Headers(nil).Append(protocol.IDHeader, []byte(id))
	for i := 0; i < n && err == nil; i++ {
		err = b.Add(nil, []byte{}, headers)
	}
	require.NoError(t, err)
	return b.Seal()
}

// A client refuses to pass a setting that it does not know to CreateTopic or AlterTopic.
func TestIDsLetAnOlderClientCopyTopicSettings(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		for _, op := range []protocol.Opcode{protocol.OpTopicCreate, protocol.OpTopicAlter} {
			var info protocol.TopicInfo
			require.NoError(t, info.Decode(p.must(p.call(op, 0, 0, "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}, {ID: protocol.SettingReplicas, Value: 3}, {ID: protocol.SettingKeyHash}}))))
			require.NotEmpty(t, info.Settings)
			for _, s := range append(info.Settings, p.info("t").Settings...) {
				require.Less(t, s.ID, protocol.SettingReplicas)
			}
		}
		info, err := b.Client().DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		require.Contains(t, info.Settings, protocol.Setting{ID: protocol.SettingIDWindow, Value: 600_000})

		window := protocol.Setting{ID: protocol.SettingIDWindow, Value: 1000}
		p.create("chosen", window)
		require.Contains(t, p.info("chosen").Settings, window)
	})
}

// Recovery skips frames with a ticket, so it would forget the IDs of such a run.
func TestIDsInARedriveRunAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := connect(t, testenv.Start(t))
		p.create("t")
		handle := p.open("t", 0).Handle
		var prelude protocol.Prelude
		prelude.RedriveTo(1)
		b := run(protocol.LevelTopic, handle, 1, withIDs(t, prelude, "a", 1))
		protocol.HeaderOf(b).SetRunFlags(protocol.RunRedrive)
		p.write(b)
		_, refused := p.ack(handle)
		require.NotNil(t, refused)
		require.Equal(t, protocol.BadRequest, refused.Code)
		require.Zero(t, p.info("t").Partitions[0].End)
	})
}

// A compressed run of a few KiB can ask for MiB of answers, one for each repeat.
func TestIDsUnreadAcksOfCompressedDuplicatesBlockTheNextRun(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p, observer := connectDecompressing(t, b), connect(t, b)
		p.create("t", compressOn, floor(protocol.LevelWritten)) // so that the reader itself writes the answers, and blocks
		handle := p.open("t", 0).Handle
		repeats, ok := protocol.AppendCompressed(nil, withIDs(t, protocol.Prelude{}, "a", 20_000))
		require.True(t, ok)
		p.write(append(run(protocol.LevelTopic, handle, 1, repeats), run(protocol.LevelTopic, handle, 2, withIDs(t, protocol.Prelude{}, "b", 1))...))
		testenv.Sleep(time.Second)
		require.EqualValues(t, 1, observer.info("t").Partitions[0].End)
		for h, _ := p.frame(); h.Offset() != 1; h, _ = p.frame() {
		}
		require.EqualValues(t, 2, observer.info("t").Partitions[0].End)
	})
}
