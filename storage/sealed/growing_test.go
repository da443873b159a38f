package sealed

import (
	"bytes"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func readBody(t *testing.T, disk vfs.FS) string {
	t.Helper()
	body, version, err := ReadEither(disk, "F", "kind", 3)
	require.NoError(t, err)
	require.Equal(t, 2, version)
	return string(body)
}

func TestGrowingFileHasAllOrNothingOfAnAppendAfterAPowerCut(t *testing.T) {
	disk, rng := vfs.NewMem(), rand.New(rand.NewPCG(1, 1))
	var allowed []string
	cutPower := func() {
		for range 16 {
			require.Contains(t, allowed, readBody(t, disk.Crash(rng)))
		}
	}
	g, err := WriteGrowing(vfs.Fault(disk, func(vfs.Op) error {
		if allowed != nil {
			cutPower()
		}
		return nil
	}), "F", "kind", 2, []byte("first\n"))
	require.NoError(t, err)
	body := "first\n"
	for _, more := range [][]byte{[]byte("second\n"), bytes.Repeat([]byte("x"), 5000), []byte("last")} {
		allowed = []string{body, body + string(more)}
		require.NoError(t, g.Append(more))
		body, allowed = allowed[1], allowed[1:]
		cutPower()
	}
}

func TestGrowingFileSurvivesDamageToOneHeaderButNotToItsBody(t *testing.T) {
	disk := vfs.NewMem()
	g, err := WriteGrowing(disk, "F", "kind", 2, []byte("first"))
	require.NoError(t, err)
	require.NoError(t, g.Append([]byte("second")))
	file, err := ReadFile(disk, "F")
	require.NoError(t, err)
	head := len(g.head())
	damaged := func(positions ...int) []byte {
		b := bytes.Clone(file)
		for _, pos := range positions {
			b[pos] = '?'
		}
		return b
	}
	for _, b := range [][]byte{damaged(head - 2), damaged(head - 20), damaged(2*head - 2), append(damaged(), "unfinished"...)} {
		body, _, err := Decode("F", b, "kind", 2)
		require.NoError(t, err)
		require.Equal(t, "firstsecond", string(body))
	}
	for _, b := range [][]byte{damaged(head-2, 2*head-2), damaged(head-2, 2*head-18), damaged(len(file) - 1), file[:len(file)-1]} {
		_, _, err := Decode("F", b, "kind", 2)
		require.ErrorContains(t, err, "neither copy")
	}
}

func TestGrowingFileKeepsItsBodyIfAnAppendFails(t *testing.T) {
	for _, kind := range []vfs.OpKind{vfs.OpOpenWrite, vfs.OpWrite, vfs.OpSync} {
		disk := vfs.NewMem()
		g, err := WriteGrowing(disk, "F", "kind", 2, []byte("first"))
		require.NoError(t, err)
		g.fsys = vfs.Fault(disk, vfs.FailNth(1, syscall.EIO, kind))
		require.ErrorIs(t, g.Append([]byte("second")), syscall.EIO)
		require.Equal(t, "first", readBody(t, disk))
	}
}

func TestGrowingFileStopsAtTheReadableSize(t *testing.T) {
	g, err := WriteGrowing(vfs.NewMem(), "F", "kind", 2, nil)
	require.NoError(t, err)
	g.size = maxBytes - 2*len(g.head())
	require.ErrorContains(t, g.Append([]byte("x")), "readable limit")
}
