package storage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// BenchmarkCompact measures input per second, cached: every byte is read twice, half or nine tenths of
// the records go.
func BenchmarkCompact(b *testing.B) {
	for _, c := range []struct{ keys, value, batch int }{{100_000, 100, 100}, {1000, 100, 100}, {100_000, 1000, 20}, {100_000, 100, 1}} {
		b.Run(fmt.Sprintf("keys=%d/value=%d/batch=%d", c.keys, c.value, c.batch), func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				l := osLog(b, LogOptions{SegmentBytes: 64 << 20})
				rng := rand.New(rand.NewPCG(1, 1))
				var batch protocol.Batch
				value := make([]byte, c.value)
				for l.writtenMark().seg == nil || len(l.segments()) < 3 {
					var run protocol.Run
					for range max(1, 1000/c.batch) {
						batch.Reset()
						for range c.batch {
							require.NoError(b, batch.Add(fmt.Appendf(nil, "user-%08d", rng.IntN(c.keys)), value, nil))
						}
						run.Bytes = append(run.Bytes, batch.Seal()...)
					}
					run, err := protocol.CheckRun(run.Bytes, 1<<20)
					require.NoError(b, err)
					appendRun(b, l, run)
				}
				require.NoError(b, l.Sync(context.Background()))
				dirty, _ := l.Dirty(^uint64(0))
				b.SetBytes(dirty)
				b.StartTimer()
				r, err := l.Compact(context.Background(), CompactOptions{})
				require.NoError(b, err)
				b.ReportMetric(float64(r.Records), "removed")
			}
		})
	}
}

// keyedTo appends records of 100,000 keys, a hundred in a batch, until the log has size bytes.
func keyedTo(b *testing.B, l *Log, size int64) {
	rng := rand.New(rand.NewPCG(1, 1))
	var batch protocol.Batch
	value := make([]byte, 100)
	for now := int64(0); now < size; now, _ = l.Size() {
		var run protocol.Run
		for range 10 {
			batch.Reset()
			for range 100 {
				require.NoError(b, batch.Add(fmt.Appendf(nil, "user-%08d", rng.IntN(100_000)), value, nil))
			}
			run.Bytes = append(run.Bytes, batch.Seal()...)
		}
		run, err := protocol.CheckRun(run.Bytes, 1<<20)
		require.NoError(b, err)
		appendRun(b, l, run)
	}
	require.NoError(b, l.Sync(context.Background()))
}

// readFor reads the log again and again and returns MB/s.
func readFor(b *testing.B, l *Log, long time.Duration, buf []byte) float64 {
	bytes, start := int64(0), time.Now()
	for time.Since(start) < long {
		c, err := l.Seek(0)
		require.NoError(b, err)
		for {
			s, err := l.Next(&c, protocol.NoStop, protocol.MaxDeliver)
			require.NoError(b, err)
			if s.Size == 0 {
				break
			}
			_, err = s.File().ReadAt(buf[:s.Size], s.Pos())
			require.NoError(b, err)
			bytes += s.Size
			s.Release()
		}
	}
	return float64(bytes) / time.Since(start).Seconds() / 1e6
}

// BenchmarkReadersBesideCompaction reads a log again and again, by turns alone and beside the compaction of
// another one at the default rate, 64 MiB/s, and compares the middle ones.
func BenchmarkReadersBesideCompaction(b *testing.B) {
	read := osLog(b, LogOptions{SegmentBytes: 64 << 20})
	keyedTo(b, read, 128<<20)
	buf := make([]byte, protocol.MaxDeliver)
	var alone, beside []float64
	for b.Loop() {
		other := osLogAt(b, func() int64 { return time.Now().UnixNano() }, LogOptions{SegmentBytes: 64 << 20})
		keyedTo(b, other, 512<<20)
		var rest sync.Mutex // held while the compaction is to pause
		rest.Lock()
		var input atomic.Int64
		ctx, cancel := context.WithCancel(context.Background())
		var compaction sync.WaitGroup
		compaction.Go(func() {
			wait := func(_ context.Context, d time.Duration) error {
				rest.Lock()
				defer rest.Unlock()
				<-time.After(d)
				return nil
			}
			_, err := other.Compact(ctx, CompactOptions{Rate: 64 << 20, Progress: func(done, _ int64) { input.Store(done) }, Wait: wait})
			if ctx.Err() == nil {
				require.NoError(b, err)
			}
		})
		for range 8 {
			alone = append(alone, readFor(b, read, 400*time.Millisecond, buf))
			before := input.Load()
			rest.Unlock()
			beside = append(beside, readFor(b, read, 400*time.Millisecond, buf))
			rest.Lock()
			require.Positive(b, input.Load()-before, "the compaction has ended")
		}
		cancel()
		rest.Unlock()
		compaction.Wait()
	}
	slices.Sort(alone)
	slices.Sort(beside)
	a, w := alone[len(alone)/2], beside[len(beside)/2]
	b.ReportMetric(a, "alone-MB/s")
	b.ReportMetric(w, "beside-MB/s")
	b.ReportMetric(100*w/a, "%")
}
