package txn_test

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func TestMarkersSurviveADelivery(t *testing.T) {
	begin := txn.Begin{Producer: txn.Producer{7, 3}, Deadline: 99, Owner: "billing-1"}
	end := txn.End{Producer: txn.Producer{7, 3}, NextEpoch: 4}
	for i := range uint64(100_000) { // more than a control record holds
		end.Aborted = append(end.Aborted, txn.Range{3 * i, 3*i + 2})
	}
	sent := txn.Delivery{Parcels: []txn.Parcel{{1, begin.Frame()}, {2, end.Frame()}}}
	var got txn.Delivery
	require.NoError(t, got.Decode(sent.AppendTo(nil)))

	var gotBegin txn.Begin
	require.NoError(t, gotBegin.Decode(protocol.Frame(got.Parcels[0].Frames).Body()))
	require.Equal(t, begin, gotBegin)
	var gotEnd txn.End
	require.NoError(t, gotEnd.Decode(protocol.Frame(got.Parcels[1].Frames).Body()))
	require.Equal(t, end, gotEnd)
}

func TestOnlyTheRelayAcceptsAMarker(t *testing.T) {
	marker := (&txn.Begin{Producer: txn.Producer{ID: 7}}).Frame()
	_, err := txn.Verify(marker, protocol.MaxMessageBytes)
	require.ErrorIs(t, err, protocol.Denied)

	damaged := bytes.Clone(marker)
	damaged[protocol.HeaderSize+protocol.PreludeSize]++
	for name, frames := range map[string][]byte{
		"two markers": append(bytes.Clone(marker), marker...),
		"damaged":     damaged,
		"short body":  protocol.AppendControl(nil, protocol.ControlTxnEnd, nil, []byte{1}),
	} {
		d := txn.Delivery{Parcels: []txn.Parcel{{1, frames}}}
		require.Error(t, new(txn.Delivery).Decode(d.AppendTo(nil)), name)
	}
}

func TestMalformedRangesAreRefused(t *testing.T) {
	for name, encoded := range map[string][]byte{
		"empty range": txn.AppendRanges(nil, []txn.Range{{4, 4}}),
		"overflow":    txn.AppendRanges(nil, []txn.Range{{1, math.MaxUint64}, {0, 2}}),
		"no length":   {0, 0, 0, 1, 5},
	} {
		r := protocol.FieldsOf(encoded)
		_, err := txn.ReadRanges(&r)
		require.ErrorIs(t, err, protocol.BadRequest, name)
	}
}

func TestTheFrameOfAnAbortedRange(t *testing.T) {
	f := protocol.Frame(txn.AppendAborted(nil, 12, 5))
	_, err := protocol.CheckStored(f, protocol.MaxDataFrame)
	require.NoError(t, err)
	base, end := f.Span()
	require.Equal(t, txn.Range{11, 12}, txn.Range{base, end})
	require.Zero(t, f.Live())
	require.True(t, txn.IsAborted(f))

	compacted := protocol.Stamp{Offset: 11, Index: 4, Term: 1}
	compacted.Apply(f)
	require.False(t, txn.IsAborted(f))
}
