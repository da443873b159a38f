//go:build unix

package lz4_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/lz4"
	"github.com/millrace-mq/millrace/test/testenv/guardpage"
)

// sample returns n bytes of literals and repeats whose lengths and distances vary over all magnitudes.
func sample(r *rand.Rand, n int) []byte {
	b := []byte{0}
	for len(b) < n {
		for range r.IntN(1 << r.IntN(11)) {
			b = append(b, byte(r.Uint32()))
		}
		distance := 1 + r.IntN(min(len(b), 1<<r.IntN(18)))
		for range r.IntN(1 << r.IntN(11)) {
			b = append(b, b[len(b)-distance])
		}
	}
	return b[:n]
}

func encoded(t testing.TB, b []byte) []byte {
	block := make([]byte, len(b)+len(b)/100+32)
	n, err := lz4.Encode(b, block)
	require.NoError(t, err)
	return block[:n]
}

// decodeBytewise is the format without optimizations.
func decodeBytewise(src []byte, size int) (out []byte, ok bool) {
	ok = true
	take := func() int {
		if len(src) == 0 {
			ok = false
			return 0
		}
		b := src[0]
		src = src[1:]
		return int(b)
	}
	length := func(n int) int {
		for more := n == 15; more; {
			b := take()
			n, more = n+b, b == 255
		}
		return n
	}
	for {
		token := take()
		for range length(token >> 4) {
			out = append(out, byte(take()))
		}
		if len(src) == 0 {
			return out, ok && len(out) == size && token&15 == 0
		}
		distance := take() + take()<<8
		n := length(token&15) + 4
		if distance == 0 || distance > len(out) || len(out)+max(12, n+5) > size {
			return nil, false
		}
		for range n {
			out = append(out, out[len(out)-distance])
		}
	}
}

// requireSameAsGo runs a function of this build between guard pages, and compares it with its reference in Go.
func requireSameAsGo(t *testing.T, f, inGo guardpage.Func, src []byte, room int) ([]byte, error) {
	want, wantErr := guardpage.Call(t, inGo, src, room)
	got, err := guardpage.Call(t, f, src, room)
	require.Equal(t, wantErr, err)
	require.True(t, bytes.Equal(want, got), "the output differs from that of the Go code")
	return got, err
}

func requireDecodersAgree(t *testing.T, block []byte, size int) {
	want, valid := decodeBytewise(block, size)
	got, err := requireSameAsGo(t, lz4.DecodeUpTo, lz4.DecodeUpToInGo, block, size)
	require.Equal(t, valid, err == nil && len(got) == size)
	require.True(t, !valid || bytes.Equal(want, got))

	_, err = lz4.Decode(block, make([]byte, size))
	require.Equal(t, valid, err == nil)
}

func requireRoundTrip(t *testing.T, b []byte, room int) {
	block, err := requireSameAsGo(t, lz4.Encode, lz4.EncodeInGo, b, room)
	if err != nil {
		block, err = requireSameAsGo(t, lz4.Encode, lz4.EncodeInGo, b, len(b)+len(b)/100+32)
		require.NoError(t, err)
	}
	got, err := guardpage.Call(t, lz4.Decode, block, len(b))
	require.NoError(t, err)
	require.True(t, bytes.Equal(b, got))
}

func TestRoundTrip(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for n := range 300 {
		requireRoundTrip(t, make([]byte, n), n/8)
		b := sample(r, r.IntN(1<<(n%19)))
		requireRoundTrip(t, b, r.IntN(len(b)+1))
	}
	require.Less(t, len(encoded(t, make([]byte, 1<<20))), 1<<20/250)
	require.Less(t, len(encoded(t, events())), len(events())/4)
}

func TestEveryEndOfInputAndRoom(t *testing.T) {
	r := rand.New(rand.NewPCG(4, 4))
	for _, b := range [][]byte{events()[:700], sample(r, 700), sample(r, 700), make([]byte, 700)} {
		for n := range len(b) {
			requireRoundTrip(t, b[:n], len(b))
			requireRoundTrip(t, b, n)
		}
	}
}

// The assembly returns to Go after every 64 KiB, or after the sequence that crosses that mark.
func TestLargeBlocks(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 5))
	noise := make([]byte, 200<<10)
	for i := range noise {
		noise[i] = byte(r.Uint32())
	}
	b := slices.Concat(events(), noise, make([]byte, 200<<10), sample(r, 4<<20), noise)
	requireRoundTrip(t, b, len(b))
	requireRoundTrip(t, b, len(encoded(t, b))/2)
}

// appendSequence appends literals and a match. A length of 0 means no match, as at the end of a block.
func appendSequence(block, literals []byte, distance, length int) []byte {
	appendLength := func(n int) {
		for n -= 15; n >= 0; n -= 255 {
			block = append(block, byte(min(n, 255)))
		}
	}
	block = append(block, byte(min(len(literals), 15)<<4|min(max(length-4, 0), 15)))
	appendLength(len(literals))
	block = append(block, literals...)
	if length > 0 {
		block = append(block, byte(distance), byte(distance>>8))
		appendLength(length - 4)
	}
	return block
}

// These blocks have what Encode never writes: lengths on both sides of every threshold of the fast paths, at every
// distance from both ends, with matches that start at the first byte, before it, or at themselves.
func TestSequencesNearTheEnds(t *testing.T) {
	r := rand.New(rand.NewPCG(6, 6))
	text := events()
	length := func() int {
		thresholds := []int{0, 0, 15, 19, 32, 48, 64, 96, 270, 274, 529}
		return max(0, thresholds[r.IntN(len(thresholds))]+r.IntN(5)-2)
	}
	for range 20000 {
		var block []byte
		size := 0
		for range 1 + r.IntN(4) {
			literals, matched := text[r.IntN(1000):][:length()], max(4, length())
			size += len(literals)
			distances := []int{r.IntN(34), 1 + r.IntN(size+1), size, size + r.IntN(2)}
			block = appendSequence(block, literals, distances[r.IntN(len(distances))], matched)
			size += matched
		}
		last := text[:r.IntN(100)]
		block, size = appendSequence(block, last, 0, 0), size+len(last)

		requireDecodersAgree(t, block, size)
		requireDecodersAgree(t, block, max(0, size+100-r.IntN(300)))
		requireDecodersAgree(t, block[:r.IntN(len(block))], size+100)
	}
}

func TestDamagedBlocks(t *testing.T) {
	r := rand.New(rand.NewPCG(2, 2))
	for _, size := range []int{20, 100, 2000} {
		block := encoded(t, events()[:size])
		for i := range block {
			requireDecodersAgree(t, block[:i], size)
			for _, b := range []byte{0, 255, byte(r.Uint32())} {
				damaged := bytes.Clone(block)
				damaged[i] = b
				requireDecodersAgree(t, damaged, size)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte("\x13a\x01\x00\x50bcdef"), uint16(13))
	f.Add([]byte("\x12a\x01\x00\x50bcdef"), uint16(12)) // the match starts too late
	f.Add([]byte("\x14a\x01\x00\x40bcde"), uint16(13))  // it ends too late
	f.Add(encoded(f, events()[:3000]), uint16(3000))
	f.Add(encoded(f, sample(rand.New(rand.NewPCG(3, 3)), 3000)), uint16(3000))
	f.Fuzz(func(t *testing.T, block []byte, size uint16) {
		requireDecodersAgree(t, block, int(size))
	})
}

func FuzzEncode(f *testing.F) {
	f.Add(make([]byte, 600), uint16(40))
	f.Add(events()[:3000], uint16(500))
	f.Add(sample(rand.New(rand.NewPCG(3, 3)), 3000), uint16(3000))
	f.Fuzz(func(t *testing.T, b []byte, room uint16) { requireRoundTrip(t, b, int(room)) })
}

// events returns a batch of the default size with JSON records.
func events() (b []byte) {
	r := rand.New(rand.NewPCG(1, 2))
	states := []string{"created", "paid", "packed", "shipped", "returned"}
	for len(b) < 256<<10 {
		b = fmt.Appendf(b, `{"product":"sku-%d","quantity":%d,"price":%d.99,"currency":"EUR","status":%q},`,
			r.IntN(100000), r.IntN(9), r.IntN(200), states[r.IntN(len(states))])
	}
	return b
}
