package idstate

import (
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// A table is loaded from its chunks again and again, and must stay equal to one that never was.
func TestChunksRestoreTheTable(t *testing.T) {
	type stored struct {
		Chunk
		data []byte
	}
	var table, twin Table
	var chunks []stored
	rng := rand.New(rand.NewPCG(3, 4))
	now, cancels := int64(0), 0
	for step := range uint64(2000) {
		now += rng.Int64N(1 << rng.IntN(34))
		position := Position(step * 1000)
		if rng.IntN(3) == 0 {
			position = Ticket | Position(step)
		}
		ids := []int{rng.IntN(300), rng.IntN(300)}
		ticket, free, limit := step-rng.Uint64N(40), rng.IntN(2) == 0, now-30e9
		for _, table := range []*Table{&table, &twin} {
			for _, id := range ids {
				table.Offer(ProbeOf(message(id, 0), message(id, 0)), 0)
			}
			table.Commit(position, now)
			table.Cancel(ticket, free)
			table.Expire(limit)
		}
		cancels += len(table.cancelled)
		if rng.IntN(4) == 0 {
			data, chunk := table.CutChunk(nil, 1+rng.IntN(200))
			chunks = append(chunks, stored{chunk, data})
		}
		if rng.IntN(20) > 0 {
			continue
		}
		loader := Loader{Table: new(Table), Skip: -table.Saved(), Recall: func(at int64) (int64, bool) { return at, true }}
		for _, c := range chunks {
			loader.Skip += c.Entries
		}
		for _, c := range chunks {
			require.NoError(t, loader.Load(c.data, c.Time, true))
		}
		rest, chunk := table.AppendRest(nil)
		require.NoError(t, loader.Load(rest, chunk.Time, false))
		table = *loader.Table
		require.Equal(t, twin.AppendSnapshot(nil, 0), table.AppendSnapshot(nil, 0), "step %d", step)
		for id := range 300 {
			want, wantFound := twin.Lookup([]byte(strconv.Itoa(id)))
			got, found := table.Lookup([]byte(strconv.Itoa(id)))
			if got != want || found != wantFound {
				t.Fatalf("step %d, ID %d: got %x %v, want %x %v", step, id, got, found, want, wantFound)
			}
		}
	}
	require.Positive(t, cancels, "no saved ticket was cancelled")
}

func TestAChunkThatIsCutShortIsRefused(t *testing.T) {
	var table Table
	table.Put(message(1, 1), 1000, 0)
	data, _ := table.CutChunk(nil, 100)
	for size := range len(data) {
		loader := Loader{Table: new(Table), Recall: func(at int64) (int64, bool) { return at, true }}
		err := loader.Load(data[:size], 0, true)
		require.Equal(t, size != 1, err != nil, "%d bytes", size) // one byte is a chunk without entries
	}
}

func TestExpiryCanBeDoneInSteps(t *testing.T) {
	var table Table
	for i := range 10 {
		table.Put(message(i, 0), 0, int64(i))
	}
	require.True(t, table.ExpireSome(6, 4))
	require.Equal(t, 6, table.Len())
	require.False(t, table.ExpireSome(6, 4))
	require.Equal(t, 3, table.Len())
	require.False(t, table.ExpireSome(9, 0), "a table that has expired as a whole is dropped without a visit")
	require.Zero(t, table)
}

// BenchmarkLoad restores a table of b.N IDs from its chunks.
func BenchmarkLoad(b *testing.B) {
	var table Table
	var chunks [][]byte
	for i := range b.N {
		table.Put(message(i, 0), Position(i), 0)
		if table.UnsavedBytes() > 1<<20 || i == b.N-1 {
			data, _ := table.CutChunk(nil, 2<<20)
			chunks, table = append(chunks, data), Table{}
		}
	}
	loader := Loader{Table: &table, Recall: func(at int64) (int64, bool) { return at, true }}
	b.ResetTimer()
	for _, data := range chunks {
		require.NoError(b, loader.Load(data, 0, true))
	}
}
