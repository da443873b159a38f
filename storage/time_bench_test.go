package storage

import (
	"encoding/json"
	"math/rand/v2"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// wideLog opens a log of 10 segments of 1 GiB: sparse files with whole indexes, of which some blocks are written.
// Their times are returned. A frame is a record of 256 bytes in all, a microsecond after the one before.
func wideLog(b *testing.B) (l *Log, filled []int64) {
	const segments, frame, blocks = 10, 256, (1 << 30) / index.BlockBytes
	const perBlock = index.BlockBytes / frame
	fsys, err := vfs.OS(b.TempDir())
	require.NoError(b, err)
	require.NoError(b, fsys.MkdirAll(testDir))
	var batch protocol.Batch
	require.NoError(b, batch.Add(nil, make([]byte, 160+frame-batchSize(b, 160)), nil))
	f := protocol.Frame(batch.Seal())
	require.Len(b, f, frame)
	const t0 = 1_800_000_000_000_000_000
	rng := rand.New(rand.NewPCG(1, 1))
	m := manifest.Manifest{NextSegment: segments}
	for s := range uint64(segments) {
		base := s * blocks * perBlock
		e := segmentEntry{ID: s, Base: base, FirstIndex: base + 1, Sealed: true, Size: 1 << 30, EndOffset: base + blocks*perBlock, EndIndex: base + blocks*perBlock,
			FirstTS: t0 + base*1000, LastTS: t0 + (base+blocks*perBlock-1)*1000}
		m.Segments = append(m.Segments, e)
		name := path.Join(testDir, stem(e.Base, e.ID))
		wal, err := fsys.Create(name + walSuffix)
		require.NoError(b, err)
		require.NoError(b, wal.Truncate(1<<30))
		fill := map[uint64]bool{0: true, blocks - 1: true}
		for range 200 {
			fill[rng.Uint64N(blocks)] = true
		}
		x := index.NewBuilder(index.Place{FS: fsys, Name: name + idxSuffix, ID: s, Base: base, First: base + 1})
		for k := range uint64(blocks) {
			first := base + k*perBlock
			require.NoError(b, x.Frame(index.Entry{Offset: first, Index: first + 1, Pos: int64(k) * index.BlockBytes, TS: t0 + first*1000}))
			if !fill[k] {
				continue
			}
			filled = append(filled, int64(t0+first*1000))
			var block []byte
			for i := range uint64(perBlock) {
				st := protocol.Stamp{Timestamp: t0 + (first+i)*1000, Offset: first + i, Index: first + i + 1, Term: 1}
				st.Apply(f)
				block = append(block, f...)
			}
			_, err := wal.WriteAt(block, int64(k)*index.BlockBytes)
			require.NoError(b, err)
		}
		require.NoError(b, x.Write(false))
		require.NoError(b, wal.Close())
	}
	body, err := json.Marshal(&m)
	require.NoError(b, err)
	require.NoError(b, sealed.Write(vfs.Folder(fsys, testDir), manifestName, "manifest", Version, body))
	store, l, rep := testLog(b, fsys, newClock(), LogOptions{})
	require.False(b, rep.ReadOnly, rep.String())
	for _, s := range l.segments() {
		s.verified = true // it is not what is measured, and the holes are no frames
	}
	b.Cleanup(func() { require.NoError(b, l.Close()); require.NoError(b, store.Close()) })
	return l, filled
}

// batchSize is the size of a frame with one record of n bytes.
func batchSize(b *testing.B, n int) int {
	var batch protocol.Batch
	require.NoError(b, batch.Add(nil, make([]byte, n), nil))
	return len(batch.Seal())
}

// BenchmarkPositionByTime looks for times in 10 GiB of log: 42 million frames.
func BenchmarkPositionByTime(b *testing.B) {
	l, filled := wideLog(b)
	size, _ := l.Size()
	require.Equal(b, int64(10<<30), size)
	rng := rand.New(rand.NewPCG(2, 2))
	for b.Loop() {
		at := filled[rng.IntN(len(filled))] + rng.Int64N(60)*1000 + 1
		off, err := l.SeekTime(at)
		if err != nil || off == 0 || off >= l.Written().Offset {
			b.Fatal(off, err)
		}
	}
	b.ReportMetric(float64(size)/(1<<30), "GiB")
}
