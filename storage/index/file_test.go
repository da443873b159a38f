package index

import (
	"bytes"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// onEachDisk runs f with a new index on the real disk, and on one in memory. filed returns its file without the zeros
// behind the entries.
func onEachDisk(t *testing.T, f func(t *testing.T, p Place, x *Index, filed func() []byte)) {
	disk, err := vfs.OS(t.TempDir())
	require.NoError(t, err)
	defer func() { require.NoError(t, disk.Close()) }()
	for name, fsys := range map[string]vfs.FS{"OS": disk, "Mem": vfs.NewMem()} {
		t.Run(name, func(t *testing.T) {
			p := Place{FS: fsys, Name: "x", First: 1}
			x, err := p.Create()
			require.NoError(t, err)
			f(t, p, x, func() []byte {
				b, err := sealed.ReadFile(fsys, p.Name)
				require.NoError(t, err)
				return b[:max(HeaderSize, len(bytes.TrimRight(b, "\x00")))]
			})
		})
	}
}

// add appends the next entry as a log does. Its last byte is not zero.
func add(t *testing.T, x *Index, ts uint64) {
	n := x.Len()
	require.NoError(t, x.Reserve(1))
	x.Add(Entry{Offset: uint64(n), Index: uint64(n + 1), Pos: int64(n) * BlockBytes, TS: ts, Flags: Producer})
}

func TestIndexIsWrittenAPageAtATime(t *testing.T) {
	onEachDisk(t, func(t *testing.T, _ Place, x *Index, filed func() []byte) {
		writes, had := 0, HeaderSize
		for range 1000 {
			add(t, x, 1)
			require.NoError(t, x.WritePages())
			got := filed()
			require.True(t, bytes.HasPrefix(x.Bytes(), got))
			require.Zero(t, (len(got)-HeaderSize)%EntrySize, "whole entries")
			require.Less(t, len(got), len(x.Bytes()), "the last entry may still change")
			require.LessOrEqual(t, len(x.Bytes())-len(got), pageSize+EntrySize)
			if len(got) != had {
				writes, had = writes+1, len(got)
			}
		}
		require.EqualValues(t, Size(1000)/pageSize, writes)
		require.NoError(t, x.Close())
		require.Len(t, filed(), int(Size(1000)))
	})
}

func TestIndexAndItsFileAgreeWithOneInMemory(t *testing.T) {
	onEachDisk(t, func(t *testing.T, p Place, x *Index, filed func() []byte) {
		rng, model := rand.New(rand.NewPCG(1, 34)), NewBuilder(p).Built()
		for step := range uint64(20_000) {
			switch what := rng.IntN(1000); {
			case what < 700 || x.Len() == 0:
				add(t, x, step)
				add(t, model, step)
			case what < 900:
				flags := uint32(1) << rng.IntN(2)
				x.OrFlags(flags)
				model.OrFlags(flags)
			case what < 995:
				require.NoError(t, x.WritePages())
			case what < 997:
				n := max(1, x.Len()-rng.IntN(400))
				require.NoError(t, x.Cut(n))
				require.NoError(t, model.Cut(n))
			case what < 999:
				require.NoError(t, x.Write())
				require.True(t, bytes.Equal(model.Bytes(), filed()), "step %d", step)
			default:
				require.NoError(t, x.Close())
				var err error
				x, err = p.Open(1<<32, true)
				require.NoError(t, err)
			}
			require.NoError(t, x.Same(model), "step %d", step)
		}
		require.NoError(t, x.Close())
	})
}

// A copy that the process kept would hide what another process writes to the file.
func TestIndexReleasesPrivateCopiesOfWrittenPages(t *testing.T) {
	if runtime.GOOS != "linux" || os.Getpagesize() != pageSize {
		t.Skip("copies may stay here, or are larger than the pages of an index")
	}
	disk, err := vfs.OS(t.TempDir())
	require.NoError(t, err)
	defer func() { require.NoError(t, disk.Close()) }()
	x, err := Place{FS: disk, Name: "x", First: 1}.Create()
	require.NoError(t, err)
	defer func() { require.NoError(t, x.Close()) }()
	for range 1000 {
		add(t, x, 1)
		require.NoError(t, x.WritePages())
	}
	_, err = x.file.WriteAt(bytes.Repeat([]byte("f"), len(x.Bytes())), 0)
	require.NoError(t, err)
	copies := 0
	for _, m := range x.maps {
		for page := range slices.Chunk(m.Bytes()[:min(len(m.Bytes()), len(x.Bytes()))], pageSize) {
			if page[0] != 'f' {
				copies++
			}
		}
	}
	require.Equal(t, 1, copies)
}
