package lz4_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/lz4"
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

func requireDecodersAgree(t *testing.T, block []byte, size int) {
	want, valid := decodeBytewise(block, size)
	got := bytes.Repeat([]byte{0xEE}, size+1)
	_, err := lz4.Decode(block, got[:size])
	require.Equal(t, valid, err == nil)
	require.True(t, !valid || bytes.Equal(want, got[:size]))
	require.EqualValues(t, 0xEE, got[size], "written beyond dst")
}

func requireRoundTrip(t *testing.T, b []byte, room int) {
	block, got := make([]byte, room), make([]byte, len(b))
	n, err := lz4.Encode(b, block)
	if err != nil {
		block = encoded(t, b)
		n = len(block)
	}
	_, err = lz4.Decode(block[:n], got)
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
		requireRoundTrip(t, block, int(size))
	})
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
