package wire

import (
	"bytes"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// frameOf returns a frame with one value of size bytes.
func frameOf(t *testing.T, size int) []byte {
	var b protocol.Batch
	require.NoError(t, b.Add(nil, bytes.Repeat([]byte{byte(size)}, size), nil))
	return b.Seal()
}

// nextFrame reads until a frame is complete.
func nextFrame(t *testing.T, k *frameReader) []byte {
	for {
		f, err := k.next(0)
		require.NoError(t, err)
		if f != nil {
			return f
		}
		require.NoError(t, k.fill())
	}
}

// readFunc is an io.Reader.
type readFunc func([]byte) (int, error)

func (f readFunc) Read(b []byte) (int, error) { return f(b) }

func TestLargeFramesStayWhereTheyWereRead(t *testing.T) {
	for _, size := range []int{largeFrame, 256 << 10, 1_000_000, 2 << 20} {
		frame := frameOf(t, size)
		stream := bytes.NewReader(bytes.Repeat(frame, 10))
		var last []byte
		var k frameReader
		k.init(readFunc(func(b []byte) (int, error) {
			last = b
			return stream.Read(b)
		}), true, false)
		nextFrame(t, &k)
		chunks := map[*chunk]bool{}
		for range 9 {
			f := nextFrame(t, &k)
			require.True(t, bytes.Equal(frame, f))
			require.Same(t, &last[0], &f[chunkLow], "only the first bytes of a frame of %d may be moved", size)
			chunks[k.cur] = true
		}
		require.LessOrEqual(t, len(chunks), 2, "chunks are reused")
	}
}

func TestFramesOfAnySizeSurviveWhileTheirChunkIsHeld(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	sizes := []int{1, 3000, largeFrame - 100, largeFrame, chunkMax - chunkLow, chunkMax, largeChunkMax - chunkLow - 100, largeChunkMax}
	var frames [][]byte
	for range 60 {
		frames = append(frames, frameOf(t, sizes[rng.IntN(len(sizes))]+rng.IntN(50)))
	}
	stream := bytes.NewReader(slices.Concat(frames...))
	var k frameReader
	k.init(readFunc(func(b []byte) (int, error) { return stream.Read(b[:min(len(b), 1<<rng.IntN(22))]) }), true, true)
	var held []Piece
	for i := range frames {
		f := nextFrame(t, &k)
		k.cur.refs.Add(1)
		held = append(held, Piece{chunk: k.cur, Data: f})
		for keep := rng.IntN(4); len(held) > keep; held = held[1:] {
			require.True(t, bytes.Equal(frames[i+1-len(held)], held[0].Data))
			held[0].Drop()
		}
	}
	require.ErrorIs(t, k.fill(), io.EOF)
}

func TestAHeaderAloneAllocatesNoHugeChunk(t *testing.T) {
	var k frameReader
	k.init(bytes.NewReader(frameOf(t, largeChunkMax)[:100]), true, false)
	require.NoError(t, k.fill())
	require.ErrorIs(t, k.fill(), io.ErrUnexpectedEOF)
	require.Len(t, k.cur.buf, chunkMin)
}

func TestTheConnectionVerifiesForAConsumerThatLags(t *testing.T) {
	frame := frameOf(t, 100)
	damaged := slices.Clone(frame)
	damaged[80]++
	c := &Conn{inbox: NewInbox(1 << 20)}
	c.frames.init(nil, true, false)
	for range 3 { // the consumer releases no chunk
		c.piece = Piece{chunk: c.frames.pool.get(chunkMin), Data: slices.Concat(frame, damaged, frame)}
		c.emitPiece(true)
	}
	pieces, err := c.inbox.Take(nil)
	require.NoError(t, err)
	for i, p := range pieces {
		require.Equal(t, i == 2, p.Verified(0))
		n, err := p.Check(0)
		require.NoError(t, err)
		require.Equal(t, len(frame), n)
		_, err = p.Check(n)
		require.ErrorIs(t, err, protocol.BadChecksum)
	}
}
