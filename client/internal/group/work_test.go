package group

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestMalformedRecordsLeaveNothingInTheBuffer(t *testing.T) {
	var records protocol.Batch
	value := bytes.Repeat([]byte{0xff}, 4096)
	require.NoError(t, records.Add(nil, value, nil))
	plain := records.Seal()
	stamp := protocol.Stamp{Timestamp: 1, Index: 1, Term: 1}
	stamp.Apply(plain)
	copy(plain[bytes.Index(plain, value)-2:], value) // overwrites a length
	compressed, ok := protocol.AppendCompressed(nil, plain)
	require.True(t, ok)

	w := &worker{m: &Member{cfg: &Config{}}}
	b := &Batch{claim: &claim{m: w.m}, parts: []part{{data: compressed}}}
	b.end.Store(1)
	require.Error(t, w.decode(b, maxCallRecords))
	require.NotZero(t, cap(w.buffer), "the frame was decompressed")
	require.Empty(t, w.buffer)
}

func TestCallsGrowIfTheHandlerIsSlowWhateverItGets(t *testing.T) {
	sizeAfterCalls := func(took func(records int) time.Duration) int {
		w := &worker{m: idler(5 * time.Minute), maxRecords: firstCallRecords}
		w.adaptSize(1, time.Second) // one quick call does not count for ever
		for range 40 {
			w.adaptSize(w.maxRecords, took(w.maxRecords))
		}
		return w.maxRecords
	}
	fixedCost := func(int) time.Duration { return 15 * time.Second }
	require.Equal(t, maxCallRecords, sizeAfterCalls(fixedCost))
	costForEachRecord := func(records int) time.Duration { return time.Duration(records) * 8 * time.Second }
	require.Equal(t, 3, sizeAfterCalls(costForEachRecord), "these still finish at a stop")
}
