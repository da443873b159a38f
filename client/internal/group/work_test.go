//go:build !skiplong

package group

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestMalformedRecordsAreLeftOutOfTheCall(t *testing.T) {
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
	_, damage := w.decode(b, maxCallRecords, maxCallBytes)
	require.NotNil(t, damage)
	require.Empty(t, w.records)
	require.Zero(t, b.End())
}
