package settingrules_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/settingrules"
)

func TestFoldedLossesKeepTheirSum(t *testing.T) {
	losses := []settingrules.Loss{
		{Name: "a", Count: 2},
		{Name: "b", Count: 3},
		{Count: 9},
		{Name: "a", Count: 2, AtMost: true},
		{Name: "c", Count: 1},
	}
	want := []settingrules.Loss{{Name: "a", Count: 4, AtMost: true}, {Name: "b", Count: 3}, {Count: 10}}
	require.Equal(t, want, settingrules.FoldLosses(losses, 3))
}
