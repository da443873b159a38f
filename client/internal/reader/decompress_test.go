//go:build !skiplong

package reader

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestDecompressorReturnsTheRequestedFrame(t *testing.T) {
	var plain, stored []protocol.Frame
	for i := range 6 {
		var b protocol.Batch
		require.NoError(t, b.Add(nil, bytes.Repeat([]byte{byte(i)}, decompressAhead/4), nil))
		f, _ := protocol.AppendLZ4(nil, b.Seal(), nil)
		plain, stored = append(plain, b.Seal()), append(stored, f)
	}
	d := decompressor{seals: true}
	take := func(i int, following []byte, together int) {
		got, err := d.take(stored[i], following)
		require.NoError(t, err)
		require.True(t, bytes.Equal(plain[i], got), "frame %d", i)
		require.Len(t, d.frames, together)
	}
	take(0, slices.Concat(stored[1:]...), 3)
	take(1, nil, 3)
	take(3, plain[4], 1) // frame 2 is skipped

	damaged := slices.Clone(stored[5])
	damaged[len(damaged)-protocol.TailSize-1]++
	take(4, damaged, 1)
	take(5, nil, 1) // it was fetched again
}
