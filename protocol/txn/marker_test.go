package txn

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestMarkersSurviveADelivery(t *testing.T) {
	begin := Begin{Producer: Producer{7, 3}, Deadline: 99, Owner: "billing-1"}
	end := End{Producer: Producer{7, 3}, NextEpoch: 4}
	for i := range uint64(100_000) { // more than a control record holds
		end.Aborted = append(end.Aborted, Range{3 * i, 3*i + 2})
	}
	sent := Delivery{Parcels: []Parcel{{1, begin.Frame()}, {2, end.Frame()}}}
	var got Delivery
	require.NoError(t, got.Decode(sent.AppendTo(nil)))

	var gotBegin Begin
	require.NoError(t, gotBegin.Decode(protocol.Frame(got.Parcels[0].Frames).Body()))
	require.Equal(t, begin, gotBegin)
	var gotEnd End
	require.NoError(t, gotEnd.Decode(protocol.Frame(got.Parcels[1].Frames).Body()))
	require.Equal(t, end, gotEnd)
}

func TestOnlyTheRelayAcceptsAMarker(t *testing.T) {
	marker := (&Begin{Producer: Producer{ID: 7}}).Frame()
	_, err := Verify(marker, protocol.MaxMessageBytes)
	require.ErrorIs(t, err, protocol.Denied)

	damaged := bytes.Clone(marker)
	damaged[protocol.HeaderSize+protocol.PreludeSize]++
	for name, frames := range map[string][]byte{
		"two markers": append(bytes.Clone(marker), marker...),
		"damaged":     damaged,
		"short body":  protocol.AppendControl(nil, protocol.ControlTxnEnd, nil, []byte{1}),
	} {
		d := Delivery{Parcels: []Parcel{{1, frames}}}
		require.Error(t, new(Delivery).Decode(d.AppendTo(nil)), name)
	}
}

func TestMalformedRangesAreRefused(t *testing.T) {
	for name, encoded := range map[string][]byte{
		"empty range": AppendRanges(nil, []Range{{4, 4}}),
		"overflow":    AppendRanges(nil, []Range{{1, math.MaxUint64}, {0, 2}}),
		"no length":   {0, 0, 0, 1, 5},
	} {
		r := protocol.FieldsOf(encoded)
		_, err := ReadRanges(&r)
		require.ErrorIs(t, err, protocol.BadRequest, name)
	}
}

func TestTheFrameOfAnAbortedRange(t *testing.T) {
	f := protocol.Frame(AppendAborted(nil, 12, 5))
	_, err := protocol.CheckStored(f, protocol.MaxDataFrame)
	require.NoError(t, err)
	base, end := f.Span()
	require.Equal(t, Range{11, 12}, Range{base, end})
	require.Zero(t, f.Live())
	require.True(t, IsAborted(f))

	compacted := protocol.Stamp{Offset: 11, Index: 4, Term: 1}
	compacted.Apply(f)
	require.False(t, IsAborted(f))
}
