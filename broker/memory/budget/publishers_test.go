package budget

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadersLeavePublishersTheirShare(t *testing.T) {
	for _, kind := range ofReaders {
		b := New(1600)
		flooded, other := b.Open(1, "flooded"), b.Open(2, "other")
		flooded.Set(kind, 1600)
		require.Error(t, flooded.Admit(Groups, 1))
		require.NoError(t, flooded.Admit(IDs, 300), kind)
		require.Error(t, flooded.Admit(IDs, 301), kind)

		flooded.Set(IDs, 300)
		require.NoError(t, other.Admit(Delays, 75), kind)
		require.Error(t, other.Admit(Delays, 76), kind)
	}
}
