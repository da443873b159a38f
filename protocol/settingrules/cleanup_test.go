package settingrules

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFoldedLossesKeepTheirSum(t *testing.T) {
	losses := []Loss{{"a", 2, false}, {"b", 3, false}, {"", 9, false}, {"a", 2, true}, {"c", 1, false}}
	require.Equal(t, []Loss{{"a", 4, true}, {"b", 3, false}, {"", 10, false}}, FoldLosses(losses, 3))
}
