package session

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/test/wiretest"
)

func pieces(t testing.TB, r io.Reader) (list []Piece, skipped int64) {
	t.Helper()
	s := NewScanner(r)
	pos := int64(0)
	for {
		p, err := s.Next()
		if errors.Is(err, io.EOF) {
			return list, s.Skipped
		}
		require.NoError(t, err)
		require.Equal(t, pos, p.Pos, "no byte is left out")
		require.Positive(t, p.Size)
		pos += p.Size
		p.Bytes = bytes.Clone(p.Bytes)
		list = append(list, p)
	}
}

// frames returns valid frames of every class, sorted by name.
func frames(t testing.TB) (list [][]byte) {
	t.Helper()
	all := wiretest.Vectors(t)
	names := []string{}
	for name := range all {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		b := all[name]
		n, err := protocol.Bounds{}.Size(b)
		if err != nil || n == 0 || n != len(b) || protocol.Magic(b[0]).Spec() == nil || protocol.Magic(b[0]) == protocol.MagicPeer {
			continue
		}
		wrong := false
		for p := range annotate.Explain(b, -1) {
			wrong = wrong || p.Wrong
		}
		if !wrong {
			list = append(list, b)
		}
	}
	return list
}

func TestStreamIsSplitIntoFrames(t *testing.T) {
	want := frames(t)
	require.Greater(t, len(want), 80)
	all := bytes.Join(want, nil)
	for _, r := range []io.Reader{bytes.NewReader(all), iotest.OneByteReader(bytes.NewReader(all)), iotest.DataErrReader(bytes.NewReader(all))} {
		got, skipped := pieces(t, r)
		require.Zero(t, skipped)
		require.Len(t, got, len(want))
		for i := range want {
			require.True(t, got[i].Frame)
			require.Equal(t, want[i], got[i].Bytes)
		}
	}
	_, err := NewScanner(iotest.ErrReader(io.ErrClosedPipe)).Next()
	require.ErrorIs(t, err, io.ErrClosedPipe)
}

// The skipped bytes must be counted too.
func TestFramesAfterGarbageAreFound(t *testing.T) {
	all := frames(t)
	rnd := rand.New(rand.NewPCG(7, 1))
	missed := 0
	for i, f := range all {
		next := all[(i+1)%len(all)]
		garbage := make([]byte, 1+rnd.IntN(300))
		for j := range garbage {
			garbage[j] = byte(rnd.Uint32())
		}
		garbage[0] = 0x02
		if i%3 == 0 { // the beginning of a frame that was cut off
			garbage = slices.Clone(next[:1+rnd.IntN(len(next)-1)])
			garbage[len(garbage)-1] ^= 0x80
			if protocol.Magic(garbage[0]) != protocol.MagicData {
				garbage[0] = 0x7F
			}
		}
		got, skipped := pieces(t, bytes.NewReader(slices.Concat(f, garbage, next, all[0])))
		last := got[len(got)-1]
		if !last.Frame || !bytes.Equal(last.Bytes, all[0]) || len(got) != 4 || !bytes.Equal(got[2].Bytes, next) {
			missed++ // garbage that is a frame by chance, or holds one, as that of a SCHEDULE record does
			continue
		}
		require.Equal(t, int64(len(garbage)), skipped)
	}
	require.LessOrEqual(t, missed, len(all)/20)

	log := wiretest.Sealed(t, 3, 100)
	torn := slices.Concat(log, log[:50], log, make([]byte, 1<<17))
	got, skipped := pieces(t, bytes.NewReader(torn))
	require.EqualValues(t, 50, skipped, "zeros behind a log are none")
	require.Len(t, got, 4)
	require.True(t, got[3].Zeros)

	flipped := slices.Clone(log)
	flipped[60] ^= 1
	got, skipped = pieces(t, bytes.NewReader(slices.Concat(flipped, log)))
	require.Zero(t, skipped, "a frame whose check does not hold is a frame where its sizes do")
	require.Len(t, got, 2)
	flipped[24] ^= 1 // and none where they do not
	got, skipped = pieces(t, bytes.NewReader(slices.Concat(flipped, log)))
	require.EqualValues(t, len(log), skipped)
	require.Len(t, got, 2)
	require.Contains(t, got[0].Why, "check")
}

// The result must not depend on how the input is split.
func TestFeedAgreesWithScanner(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 1))
	all := slices.Concat([]byte{2, 3, 4}, bytes.Join(frames(t), nil), []byte{0x7F, 0x7F}, wiretest.Sealed(t, 2, 9000), make([]byte, 500))
	want, _ := pieces(t, bytes.NewReader(all))
	f := NewFeed()
	got := []Piece{}
	for rest := all; ; {
		p, err := f.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if errors.Is(err, ErrMore) {
			n := min(len(rest), 1+rnd.IntN(200))
			f.Give(rest[:n])
			if rest = rest[n:]; len(rest) == 0 {
				f.End()
			}
			continue
		}
		require.NoError(t, err)
		p.Bytes = bytes.Clone(p.Bytes)
		got = append(got, p)
	}
	require.Equal(t, want, got)
}

func TestHexAcceptsCommonDumpFormats(t *testing.T) {
	want := wiretest.Vector(t, "hello")
	for name, text := range map[string]string{
		"plain":   hex.EncodeToString(want),
		"spaced":  fmt.Sprintf("% x", want) + " # a comment\n\n",
		"lines":   hex.EncodeToString(want[:10]) + "\n0x" + hex.EncodeToString(want[10:]),
		"hexdump": hex.Dump(want) + "0000003b\n",
		"xxd":     xxd(want),
		"vector":  strings.Join(vectorLines(want), "\n"),
	} {
		require.True(t, LooksLikeHex([]byte(text)), name)
		got, err := Hex([]byte(text))
		require.NoError(t, err, name)
		require.Equal(t, want, got, "%s:\n%s", name, text)
	}
	var described strings.Builder
	require.NoError(t, annotate.Describe(&described, annotate.Explain(want, 0), annotate.Style{}))
	got, err := Hex([]byte(described.String()))
	require.NoError(t, err)
	require.Equal(t, want, got, "what decode prints is read again")
	_, err = Hex([]byte("00\nhello"))
	require.ErrorContains(t, err, "line 2: neither")
	_, err = Hex([]byte("00000000: 00\n*\n"))
	require.ErrorContains(t, err, "dump with -v")
	require.False(t, LooksLikeHex(want))
	require.False(t, LooksLikeHex([]byte("plain text")))
}

// xxd formats bytes as xxd(1) does.
func xxd(b []byte) string {
	var s strings.Builder
	for at := 0; at < len(b); at += 16 {
		line, text := b[at:min(at+16, len(b))], ""
		hexes := ""
		for i, c := range line {
			if i > 0 && i%2 == 0 {
				hexes += " "
			}
			hexes += fmt.Sprintf("%02x", c)
			if c < 0x20 || c > 0x7E {
				c = '.'
			}
			text += string(rune(c))
		}
		fmt.Fprintf(&s, "%08x: %-39s  %s\n", at, hexes, text)
	}
	return s.String()
}

func vectorLines(b []byte) (lines []string) {
	for p := range annotate.Explain(b, 0) {
		lines = append(lines, fmt.Sprintf("% x # %d %s = %s", p.Bytes, p.Pos, p.Name, p.Value))
	}
	return lines
}

func FuzzScanner(f *testing.F) {
	for _, b := range frames(f) {
		f.Add(b)
	}
	f.Add(slices.Concat([]byte{2}, wiretest.Vector(f, "hello"), make([]byte, 100)))
	f.Fuzz(func(t *testing.T, b []byte) {
		got, skipped := pieces(t, iotest.HalfReader(bytes.NewReader(b)))
		sum, bad := int64(0), int64(0)
		for _, p := range got {
			sum += p.Size
			if !p.Frame && !p.Zeros {
				bad += p.Size
			}
		}
		require.EqualValues(t, len(b), sum)
		require.Equal(t, bad, skipped)
	})
}

func FuzzHex(f *testing.F) {
	f.Add([]byte("00000000: 1100 0100  ....\n"))
	f.Add([]byte("000000  01 02   magic\n*\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		b, err := Hex(text)
		require.True(t, err != nil || 2*len(b) <= len(text))
		LooksLikeHex(text)
	})
}
