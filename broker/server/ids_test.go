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
