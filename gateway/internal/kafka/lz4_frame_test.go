package kafka

import (
	"bytes"
	"strings"
	"testing"

	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/require"
)

func TestUsualLZ4FramesAreDecodedDirectlyAndOthersByTheLibrary(t *testing.T) {
	plain := []byte(strings.Repeat("two blocks ", 7000))
	room := make([]byte, 0, len(plain))
	for _, c := range []struct {
		option lz4.Option
		direct bool
	}{{lz4.ChecksumOption(true), true}, {lz4.ChecksumOption(false), true}, {lz4.BlockChecksumOption(true), false}, {lz4.SizeOption(uint64(len(plain))), false}} {
		var written bytes.Buffer
		w := lz4.NewWriter(&written)
		require.NoError(t, w.Apply(lz4.BlockSizeOption(lz4.Block64Kb), c.option))
		_, err := w.Write(plain)
		require.NoError(t, err)
		require.NoError(t, w.Close())
		frame := written.Bytes()
		for n := range len(frame) + 1 {
			_, direct := expandLZ4Blocks(room, frame[:n])
			require.Equal(t, c.direct && n == len(frame), direct)
		}
		got, err := expandLZ4(room, frame)
		require.NoError(t, err)
		require.Equal(t, plain, got)
		_, err = expandLZ4(room[:0:64<<10], frame)
		require.ErrorIs(t, err, errNoRoom)
	}
}
