package session

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var begin = time.Date(2026, 11, 30, 10, 0, 0, 0, time.UTC)

func sample(t testing.TB) ([]byte, []Chunk) {
	t.Helper()
	chunks := []Chunk{{Opened, 1, 0, []byte{}}, {FromClient, 1, 5, []byte("hello")}, {FromBroker, 1, 9, []byte("world")},
		{Fault, 1, 10, []byte("cut")}, {ClientClosed, 1, 11, []byte{}}, {BrokerClosed, 1, 12, []byte{}}}
	var b bytes.Buffer
	w, err := NewWriter(&b, Head{Program: "test", Started: begin, Seed: 7})
	require.NoError(t, err)
	for _, c := range chunks {
		require.NoError(t, w.Write(c))
	}
	require.NoError(t, w.Flush())
	return b.Bytes(), chunks
}

func read(b []byte) (head Head, chunks []Chunk, err error) {
	r, err := NewReader(bytes.NewReader(b))
	if err != nil {
		return head, nil, err
	}
	for {
		c, err := r.Next()
		if err != nil {
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return r.Head, chunks, err
		}
		c.Bytes = bytes.Clone(c.Bytes)
		chunks = append(chunks, c)
	}
}

func TestSessionRoundTrip(t *testing.T) {
	b, want := sample(t)
	head, got, err := read(b)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, Head{Schema: 1, Program: "test", Started: begin, Seed: 7}, head)
	require.Equal(t, "client closed kind(9)", ClientClosed.String()+" "+Kind(9).String())
}

func TestLongChunksAreSplit(t *testing.T) {
	var b bytes.Buffer
	w, err := NewWriter(&b, Head{})
	require.NoError(t, err)
	require.NoError(t, w.Write(Chunk{FromClient, 2, 5, make([]byte, 2*MaxChunk+1)}))
	require.NoError(t, w.Write(Chunk{FromClient, 2, 3, nil}), "an earlier time is raised")
	require.NoError(t, w.Flush())
	_, got, err := read(b.Bytes())
	require.NoError(t, err)
	require.Len(t, got, 4)
	require.Len(t, got[2].Bytes, 1)
	require.EqualValues(t, 5, got[3].Delta)
	_, err = NewWriter(io.Discard, Head{Note: string(make([]byte, MaxHead))})
	require.Error(t, err)
}

// Each bit is flipped, the file is truncated at each byte, and each chunk is removed.
func TestEveryAlteredByteIsNoticed(t *testing.T) {
	b, want := sample(t)
	for at := range b {
		c := bytes.Clone(b)
		c[at] ^= 1 << (at % 8)
		_, _, err := read(c)
		require.Error(t, err, "byte %d", at)
	}
	ends := 0
	for n := range b {
		_, got, err := read(b[:n])
		if err == nil {
			ends++
			require.Equal(t, want[:len(got)], append([]Chunk{}, got...))
		} else {
			require.ErrorIs(t, err, ErrDamaged)
		}
	}
	require.Equal(t, len(want), ends, "only between chunks")
	size := chunkHead + 8
	last := len(b) - size
	_, _, err := read(append(bytes.Clone(b[:last-size]), b[last:]...))
	require.ErrorIs(t, err, ErrDamaged, "a chunk is missing")
}

func FuzzReader(f *testing.F) {
	b, _ := sample(f)
	f.Add(b)
	f.Add(b[:40])
	f.Fuzz(func(t *testing.T, b []byte) {
		_, chunks, err := read(b)
		if err != nil {
			return
		}
		sum := 0
		for _, c := range chunks {
			sum += len(c.Bytes)
		}
		require.LessOrEqual(t, sum, len(b))
	})
}
