package protocol_test

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/wiretest"
)

// compressible returns a stamped frame of n records with keys, headers and some tombstones.
func compressible(t testing.TB, n int) protocol.Frame {
	b := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer | protocol.FlagLane, ProducerID: 7, FirstSequence: 9, Lane: protocol.LaneHigh}}
	headers, err := protocol.Headers(nil).Append("type", []byte("order"))
	require.NoError(t, err)
	for i := range n {
		value := fmt.Appendf(nil, `{"event":"order_created","id":%d}`, i)
		if i%7 == 3 {
			value = nil
		}
		require.NoError(t, b.Add(fmt.Appendf(nil, "k%d", i), value, headers))
	}
	f := b.Seal()
	(&protocol.Stamp{Timestamp: 5, Offset: 100, Index: 3, Term: 2}).Apply(f)
	return f
}

func mustCompress(t testing.TB, f protocol.Frame) protocol.Frame {
	out, ok := protocol.AppendCompressed([]byte("before"), f)
	require.True(t, ok)
	require.Equal(t, "before", string(out[:6]))
	return out[6:]
}

func clonedRecords(t testing.TB, f protocol.Frame) (list []protocol.Record) {
	it := protocol.Records(f)
	for it.Next() {
		list = append(list, it.Record.Clone())
	}
	require.NoError(t, it.Err())
	return list
}

// deflated returns the body of a compressed frame that declares size bytes and holds records.
func deflated(t testing.TB, size int, records []byte) []byte {
	out := bytes.NewBuffer(binary.BigEndian.AppendUint32(nil, uint32(size)))
	w, err := flate.NewWriter(out, flate.BestSpeed)
	require.NoError(t, err)
	_, err = w.Write(records)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return out.Bytes()
}

func compressedFrame(body []byte, count uint32) protocol.Frame {
	return wiretest.Frame(protocol.Prelude{Layout: protocol.LayoutCompressed, Codec: 1}, "", body, count)
}

func TestCompressionRoundTrip(t *testing.T) {
	plain := compressible(t, 100)
	f := mustCompress(t, plain)
	require.True(t, f.Compressed())
	require.Less(t, len(f), len(plain)/3)
	require.NotZero(t, f.Prelude().Codec, "readers that do not know the layout must see a codec")
	require.Equal(t, len(plain), f.DecompressedSize())
	run, err := protocol.CheckRun(f, 1024)
	require.NoError(t, err)
	require.EqualValues(t, len(plain.Body()), run.Decompressed)
	require.Equal(t, clonedRecords(t, plain), clonedRecords(t, f))
	back, err := protocol.AppendDecompressed([]byte("x"), f)
	require.NoError(t, err)
	require.Equal(t, []byte(plain), back[1:])
}

func TestFramesThatAreNotCompressed(t *testing.T) {
	one := func(p protocol.Prelude, value []byte) protocol.Frame {
		b := protocol.Batch{Prelude: p}
		require.NoError(t, b.Add(nil, value, nil))
		return b.Seal()
	}
	noise := make([]byte, 2000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // never fails
	for name, f := range map[string]protocol.Frame{
		"small":             one(protocol.Prelude{}, make([]byte, 100)),
		"large":             one(protocol.Prelude{}, make([]byte, protocol.MaxDecompressed)),
		"random":            one(protocol.Prelude{}, noise),
		"application codec": one(protocol.Prelude{Codec: 1}, make([]byte, 2000)),
		"control record":    protocol.AppendControl(nil, protocol.ControlNoop, nil, make([]byte, 2000)),
	} {
		out, ok := protocol.AppendCompressed([]byte("x"), f)
		require.False(t, ok, name)
		require.Equal(t, "x", string(out), name)
		require.False(t, f.Compressed(), name)
	}
}

func TestBadCompressedFramesAreRefused(t *testing.T) {
	records := compressible(t, 20).Body()
	size := len(records)
	good := deflated(t, size, records)
	badHeaders := slices.Clone(records)
	badHeaders[8+len("k0")]++
	for name, c := range map[string]struct {
		frame    protocol.Frame
		code     protocol.Code
		readable bool // the stream itself is sound
	}{
		"no size":             {compressedFrame([]byte{0, 0}, 20), protocol.BadFrame, false},
		"not DEFLATE":         {compressedFrame(append(good[:4:4], bytes.Repeat([]byte{0xFF}, 50)...), 20), protocol.BadFrame, false},
		"truncated":           {compressedFrame(good[:len(good)-1], 20), protocol.BadFrame, false},
		"trailing bytes":      {compressedFrame(append(slices.Clone(good), 0), 20), protocol.BadFrame, false},
		"longer than stated":  {compressedFrame(deflated(t, size, append(slices.Clone(records), make([]byte, 1<<16)...)), 20), protocol.BadFrame, false},
		"shorter than stated": {compressedFrame(deflated(t, size+1, records), 20), protocol.BadFrame, false},
		"above the limit":     {compressedFrame(deflated(t, protocol.MaxDecompressed+1, records), 20), protocol.TooLarge, false},
		"too few records":     {compressedFrame(good, 21), protocol.BadFrame, true},
		"too many records":    {compressedFrame(good, 19), protocol.BadFrame, true},
		"bad headers":         {compressedFrame(deflated(t, size, badHeaders), 20), protocol.BadFrame, true},
		"other codec":         {wiretest.Frame(protocol.Prelude{Layout: protocol.LayoutCompressed, Codec: 2}, "", good, 20), protocol.Unsupported, true},
		"sparse":              {wiretest.Frame(protocol.Prelude{Layout: protocol.LayoutCompressedSparse, Codec: 1}, "", good, 20), protocol.Unsupported, true},
	} {
		_, err := protocol.CheckFrame(c.frame, 1024)
		require.ErrorIs(t, err, c.code, name)
		if !c.readable {
			_, err = protocol.AppendDecompressed(nil, c.frame)
			require.ErrorIs(t, err, c.code, name)
			it := protocol.Records(c.frame)
			require.False(t, it.Next(), name)
			require.Error(t, it.Err(), name)
		}
	}
	_, err := protocol.CheckFrame(compressedFrame(good, 20), 1024)
	require.NoError(t, err)
	_, err = protocol.CheckFrame(compressedFrame(good, 20), 10)
	require.ErrorContains(t, err, "max_message_bytes")
}

func TestARunIsBoundedAfterDecompression(t *testing.T) {
	var b protocol.Batch
	require.NoError(t, b.Add(nil, make([]byte, protocol.MaxDecompressed/4-8), nil))
	f := mustCompress(t, b.Seal())
	_, err := protocol.CheckRun(bytes.Repeat(f, 4), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	_, err = protocol.CheckRun(bytes.Repeat(f, 5), protocol.DefaultMessageBytes)
	require.ErrorIs(t, err, protocol.TooLarge)
}

func TestACompactedFrameStaysCompressed(t *testing.T) {
	plain := compressible(t, 100)
	f := mustCompress(t, plain)
	for _, every := range []uint64{2, 4, 100} {
		keep := func(r *protocol.Record) bool { return r.Offset%every == 0 }
		want, n, err := protocol.AppendSparse(nil, plain, keep)
		require.NoError(t, err)
		f, _, err = protocol.AppendSparse(nil, f, keep)
		require.NoError(t, err)
		require.Equal(t, n > 1, f.Compressed(), "one record is too small to compress")
		require.EqualValues(t, n, f.Live())
		got, err := protocol.AppendDecompressed(nil, f)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

// The fixture is a compressed frame of 20 records, and the same frame after compaction removed every second one.
func TestStoredCompressedFramesStayReadable(t *testing.T) {
	b, err := os.ReadFile("testdata/compressed.frames")
	require.NoError(t, err)
	want := clonedRecords(t, compressible(t, 20))
	for _, layout := range []protocol.Layout{3, 4} {
		n, err := protocol.CheckStored(b, protocol.MaxDataFrame)
		require.NoError(t, err)
		require.Equal(t, layout, protocol.Frame(b[:n]).Prelude().Layout)
		require.Equal(t, want, clonedRecords(t, b[:n]))
		b, want = b[n:], slices.DeleteFunc(want, func(r protocol.Record) bool { return r.Offset%2 == 1 })
	}
}

// FuzzCompressedBody checks that the broker accepts a compressed frame exactly if it accepts what readers make of it.
func FuzzCompressedBody(f *testing.F) {
	f.Add(mustCompress(f, compressible(f, 20)).Body(), uint8(20))
	f.Add([]byte{0, 0, 0, 8, 1, 8, 0, 0xF7, 0xFF, 0, 0, 0, 0, 0, 0, 0, 0}, uint8(1))
	f.Fuzz(func(t *testing.T, body []byte, count uint8) {
		frame := compressedFrame(body, uint32(count))
		_, refused := protocol.CheckFrame(frame, 1024)
		plain, err := protocol.AppendDecompressed(nil, frame)
		if err == nil {
			_, err = protocol.CheckFrame(plain, 1024)
		}
		require.Equal(t, err == nil, refused == nil, "%v; %v", err, refused)
	})
}
