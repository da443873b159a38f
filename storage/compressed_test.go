package storage

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestExcerptsDecompressAFrameOnce(t *testing.T) {
	plain, err := newBatchLog(t, 1).ReadFrame(1, nil)
	require.NoError(t, err)
	compressed, ok := protocol.AppendCompressed(nil, plain)
	require.True(t, ok)
	run, err := protocol.CheckRun(compressed, 1<<20)
	require.NoError(t, err)
	l := newBatchLog(t, 0)
	appendRun(t, l.Log, run)
	require.NoError(t, l.Sync(context.Background()))

	r := l.FrameReader()
	defer r.Close()
	f, err := r.Excerpt(500)
	require.NoError(t, err)
	requireExcerpt(t, f, 500, 501)
	require.Len(t, l.store.decompressed.byKey, 1)
	l.read.Store(0)
	for _, from := range []uint64{990, 0, 300} {
		f, err := l.excerpt(t, from, from+10)
		require.NoError(t, err)
		requireExcerpt(t, f, from, from+10)
		require.Less(t, len(f), len(plain)/10)
	}
	require.Less(t, l.read.Load(), int64(len(compressed)), "the frame was read again")
}

func TestExcerptCacheOfDecompressedFramesStaysWithinItsBudget(t *testing.T) {
	var b protocol.Batch
	require.NoError(t, b.Add(nil, make([]byte, protocol.MaxDecompressed-8), nil))
	f, ok := protocol.AppendCompressed(nil, b.Seal())
	require.True(t, ok)
	var maps frameMaps
	files := &descriptors{owner: &segment{log: new(Log)}}
	const fit = decompressedBudget / protocol.MaxDecompressed
	for pos := range int64(fit + 1) {
		_, err := maps.addCompressed(frameKey{files: files, pos: pos}, f)
		require.NoError(t, err)
	}
	require.Len(t, maps.byKey, fit-1)
	require.Nil(t, maps.get(frameKey{files: files, pos: 0}))
}
