package storage

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// TestReplayIncludesProducerFramesOnlyOnRequest fills whole blocks with batches of producers: the
// table of producers sees each of them, and who rebuilds anything else reads none of those blocks.
func TestReplayIncludesProducerFramesOnlyOnRequest(t *testing.T) {
	const frames, every = 400, 100
	mem, c := vfs.NewMem(), newClock()
	s := openStore(t, mem, c)
	l, _, err := s.OpenLog("t/0", LogOptions{SegmentBytes: 128 << 10})
	require.NoError(t, err)
	for i := range frames {
		b := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 7, FirstSequence: uint32(i)}}
		if i%every == 0 {
			b.Prelude.Flags |= protocol.FlagLane
		}
		require.NoError(t, b.Add(nil, make([]byte, 1000), nil))
		run, err := protocol.CheckRun(b.Seal(), 1<<20)
		require.NoError(t, err)
		_, err = l.Append([]Entry{{Run: run}}, false)
		require.NoError(t, err)
	}
	_, err = appendControl(l, protocol.AppendControl(nil, protocol.ControlProducer, nil, make([]byte, 10)), true)
	require.NoError(t, err)
	check := func(l *Log, from uint64) {
		next := from
		require.NoError(t, l.ReplayProducers(from, func(f protocol.Frame) error {
			next++
			require.Equal(t, next, f.Index())
			_, _, first, ok := f.Producer()
			if f.Opcode() == protocol.ControlNone {
				require.True(t, ok)
				require.Equal(t, uint32(next-1), first)
			}
			return nil
		}))
		require.Equal(t, uint64(frames+1), next)
		var seen int
		require.NoError(t, l.Replay(0, func(f protocol.Frame) error { seen++; return nil }))
		require.Equal(t, frames/every+1, seen)
		blocks := 0
		for _, seg := range l.segments() {
			for pos := int64(0); ; {
				_, end, ok, err := seg.index.Flagged(index.Marked, pos, 128<<10)
				require.NoError(t, err)
				if !ok || end > 128<<10 {
					break
				}
				blocks, pos = blocks+1, end
			}
		}
		require.LessOrEqual(t, blocks, frames/every+1, "blocks that hold batches of producers alone are marked")
	}
	check(l, 0)
	check(l, 250)

	require.NoError(t, l.Sync(t.Context()))
	l2, _, err := openStore(t, mem.CrashClean(), c).OpenLog("t/0", LogOptions{SegmentBytes: 128 << 10})
	require.NoError(t, err)
	check(l2, 0) // the index of the last segment was rebuilt
}
