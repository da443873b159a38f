//go:build !skiplong

package reader

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Whatever the loop accepts, the general path accepts too, with the same records and the same state.
func TestSimpleFramesReadLikeOthers(t *testing.T) {
	b := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer}}
	headers, err := protocol.Headers(nil).Append("name", []byte("value"))
	require.NoError(t, err)
	require.NoError(t, b.Add([]byte("key"), []byte("value"), headers))
	require.NoError(t, b.Add(nil, []byte("value"), nil))
	require.NoError(t, b.Add([]byte{}, []byte{}, nil))
	intact := slices.Clone(b.Seal())

	accepts := func(data []byte, stop, limit uint64) bool {
		var got []wire.Record
		collect := func(r *wire.Record, _ error) bool {
			got = append(got, *r)
			return true
		}
		fast, general := &part{stop: stop}, &part{stop: stop}
		out := newOutput(&Config{Reuse: true}, func(r *wire.Record) *wire.Record { return r })
		out.rec.Lane = wire.High
		r := &reader{cfg: &Config{MaxRecords: limit}, pieces: []wire.Piece{{Data: data}}}
		result := yieldSimple(r, fast, out, collect)
		if r.pos == 0 {
			return false
		}
		want := got
		got, r.pos, r.read = nil, 0, 0
		r.subs = map[uint32]*part{0: general}
		_, f, err := r.next()
		require.NoError(t, err)
		require.NotNil(t, f)
		require.Equal(t, result, yieldRecords(r, general, f, out, collect))
		require.Equal(t, want, got)
		require.Equal(t, general, fast)
		return true
	}
	require.True(t, accepts(intact, 3, 0))
	require.True(t, accepts(intact, 3, 2))
	require.False(t, accepts(intact, 2, 0))
	for i := range intact {
		require.False(t, accepts(intact[:i:i], protocol.NoStop, 0))
		for bit := range 8 {
			changed := slices.Clone(intact)
			changed[i] ^= 1 << bit
			require.False(t, accepts(changed, protocol.NoStop, 0))
			changed.Seal()
			accepts(changed, protocol.NoStop, 0)
		}
	}
	require.NoError(t, b.Add([]byte("tombstone"), nil, nil))
	require.False(t, accepts(b.Seal(), protocol.NoStop, 0))
}
