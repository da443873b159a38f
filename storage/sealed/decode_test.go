package sealed

import (
	"bytes"
	"io/fs"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestDecodeSaysWhyAFileCannotBeUsed(t *testing.T) {
	good := Encode("kind", 2, []byte("body"))
	for why, file := range map[string][]byte{
		"not a millrace file":                    good[1:],
		`is a "other" file`:                      Encode("other", 2, []byte("body")),
		"newer version: format 3, this version ": Encode("kind", 3, []byte("body")),
		"body has 3 bytes":                       good[:len(good)-1],
		"checksum":                               bytes.Replace(good, []byte("body"), []byte("bodY"), 1),
	} {
		_, _, err := Decode("F", file, "kind", 2)
		var refused *Error
		require.ErrorAs(t, err, &refused)
		require.ErrorContains(t, err, why)
	}
}

func TestWriteLeavesTheOldOrTheNewBodyAfterAPowerCut(t *testing.T) {
	disk, rng := vfs.NewMem(), rand.New(rand.NewPCG(1, 1))
	_, _, err := ReadEither(disk, "F", "kind", 2)
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.NoError(t, Write(disk, "F", "kind", 2, []byte("old")))
	require.NoError(t, WriteFile(disk, "F.tmp", []byte("left by a crash")))
	require.NoError(t, Write(vfs.Fault(disk, func(vfs.Op) error {
		for range 8 {
			require.Contains(t, []string{"old", "new"}, readBody(t, disk.Crash(rng)))
		}
		return nil
	}), "F", "kind", 2, []byte("n"), []byte("ew")))
	for range 8 {
		require.Equal(t, "new", readBody(t, disk.Crash(rng)))
	}
	require.NoError(t, disk.Remove("F"))
	require.Equal(t, "old", readBody(t, disk))
}
