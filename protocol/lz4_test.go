package protocol_test

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/millrace-mq/millrace/protocol"
)

// lz4Zeros returns an LZ4 frame of one record, which has an ID and a value of size bytes.
func lz4Zeros(t *testing.T, p Prelude, size int) Frame {
	headers, err := Headers(nil).Append(IDHeader, []byte("id"))
	require.NoError(t, err)
	b := Batch{Prelude: p}
	require.NoError(t, b.Add(nil, make([]byte, size), headers))
	f, ok := AppendLZ4(nil, b.Seal(), nil)
	require.True(t, ok)
	return f
}

func TestLZ4FrameIsVerified(t *testing.T) {
	good := lz4Zeros(t, Prelude{}, 1000)
	for name, c := range map[string]struct {
		change func(Frame)
		want   Code
	}{
		"longer than declared":  {func(f Frame) { f.Body()[3]-- }, BadFrame},
		"shorter than declared": {func(f Frame) { f.Body()[3]++ }, BadFrame},
		"above the limit":       {func(f Frame) { binary.BigEndian.PutUint32(f.Body(), MaxDecompressed+1) }, TooLarge},
		"wrong count":           {func(f Frame) { f.Header().SetRecordCount(2) }, BadFrame},
		"sparse":                {func(f Frame) { f[HeaderSize]++ }, Unsupported},
		"other codec":           {func(f Frame) { f[HeaderSize] += 0x10 }, Unsupported},
	} {
		f := slices.Clone(good)
		c.change(f)
		f.Seal()
		_, err := CheckFrame(f, DefaultMessageBytes)
		require.ErrorIs(t, err, c.want, name)
	}
	_, err := CheckFrame(good, uint32(len(good.Body())))
	require.NoError(t, err, "the limit counts compressed bytes")
	_, err = CheckFrame(good, uint32(len(good.Body()))-1)
	require.ErrorIs(t, err, TooLarge)

	binary.BigEndian.PutUint32(good.Body(), MaxDecompressed)
	_, err = AppendDecompressedWith(nil, good, func(_, dst []byte) (int, error) { return len(dst), nil })
	require.ErrorIs(t, err, BadFrame, "an impossible size is refused before decoding")
}

func TestLZ4RunExpansionIsBounded(t *testing.T) {
	const size = 1<<20 - 100
	f := lz4Zeros(t, Prelude{}, size)
	_, err := CheckRun(bytes.Repeat(f, 64), DefaultMessageBytes)
	require.NoError(t, err)

	var ids Prelude
	ids.MarkIDs(0)
	var tiny Batch
	for range 1000 {
		require.NoError(t, tiny.Add(nil, nil, nil))
	}
	deflated, _ := AppendCompressed(nil, tiny.Seal())
	many, _ := AppendLZ4(nil, tiny.Seal(), nil)
	for name, run := range map[string][]byte{
		"bytes":   bytes.Repeat(f, 65),
		"records": bytes.Repeat(many, MaxRecords/1000+1),
		"IDs":     bytes.Repeat(lz4Zeros(t, ids, size), 5),
		"delays":  bytes.Repeat(lz4Zeros(t, Prelude{Flags: FlagDeliverAt, DeliverAt: 1}, size), 5),
		"DEFLATE": append(bytes.Repeat(f, 5), deflated...),
	} {
		_, err := CheckRun(run, DefaultMessageBytes)
		require.ErrorIs(t, err, TooLarge, name)
	}
}
