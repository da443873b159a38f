package lease

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Nodes of different releases settle each other's receipts, so the texts must not change.
func TestAReceiptKeepsItsTextAndAllocatesLittle(t *testing.T) {
	q := Queue{"t", "q"}
	for text, want := range map[string]Receipt{
		"AAAAAQAAAAAAAAACAAAAAAAAAAMAAAAAAAAABNI559I":                 {1, 2, 3, 4, Origin{}},
		"AAAAAQAAAAAAAAACAAAAAAAAAAMAAAAAAAAABAAAAAUAAAAGAAAABzD4Pjk": {1, 2, 3, 4, Origin{5, 6, 7}},
	} {
		require.Equal(t, text, want.Encode(q))
		var got Receipt
		var ok bool
		allocations := testing.AllocsPerRun(10, func() { got, ok = DecodeReceipt(q, want.Encode(q)) })
		require.True(t, ok)
		require.Equal(t, want, got)
		require.LessOrEqual(t, allocations, 4.0)
	}
}
