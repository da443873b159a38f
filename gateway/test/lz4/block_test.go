//go:build unix

package lz4

import (
	"bytes"
	"math/rand/v2"
	"testing"

	pierrec "github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/lz4"
	"github.com/millrace-mq/millrace/test/testenv/guardpage"
)

// The library accepts more, because it does not enforce the format's rules for the end of a block. So a block that it
// accepts must be refused only for its end: with further literals after it, both decoders read it.
func FuzzDecodersAgreeOnAnyBlock(f *testing.F) {
	r := rand.New(rand.NewPCG(3, 4))
	for _, plain := range [][]byte{events(r, 3), make([]byte, 600), bytes.Repeat([]byte("pattern"), 30)} {
		for _, name := range []string{"millrace", "pierrec", "pierrec-hc"} {
			block := make([]byte, 2*len(plain))
			n, err := encoders[name](plain, block)
			require.NoError(f, err)
			f.Add(block[:n], uint16(len(plain)))
		}
	}
	f.Add([]byte("\x12a\x01\x00\x50bcdef"), uint16(12)) // the match starts too late
	f.Add([]byte("\x14a\x01\x00"), uint16(9))           // no literals follow it

	f.Fuzz(func(t *testing.T, block []byte, room uint16) {
		got, err := guardpage.Call(t, lz4.DecodeUpTo, block, int(room))
		want := make([]byte, room)
		n, libraryErr := pierrec.UncompressBlock(block, want)
		switch {
		case err == nil && len(got) > 0:
			require.NoError(t, libraryErr)
			require.True(t, bytes.Equal(want[:n], got))
		case libraryErr == nil && n > 0:
			require.True(t, readsWithProperEnd(t, block, want[:n]), "a valid block was refused")
		}
	})
}

// readsWithProperEnd reports whether a block decodes to want once sequences are appended to it. It may end with a match
// or with literals, which then need a match of their own.
func readsWithProperEnd(t *testing.T, block, want []byte) bool {
	const end = "\xC0twelve bytes"
	for _, suffix := range []string{end, "\x01\x00" + end, "\x01\x00\x00" + end} {
		got, err := guardpage.Call(t, lz4.DecodeUpTo, append(bytes.Clone(block), suffix...), len(want)+64)
		if err == nil && bytes.HasPrefix(got, want) {
			return true
		}
	}
	return false
}
