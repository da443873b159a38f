package delaystate

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func taken(o *Outgoing, from, to uint64) (list []int64) {
	o.Take(from, to, func(due int64) { list = append(list, due) })
	return list
}

func TestFrameIsTakenWhenItIsSentFirstAndNeverAgain(t *testing.T) {
	var o Outgoing
	require.Empty(t, taken(&o, 0, 100))
	for i := range uint64(10) {
		o.Add(100+10*i, int64(i))
	}
	require.Equal(t, []int64{2, 3}, taken(&o, 111, 140), "frames that begin in the range")
	require.Empty(t, taken(&o, 111, 140))
	require.Equal(t, []int64{0, 1, 4}, taken(&o, 0, 150))
	require.Equal(t, 5, o.Len())
	o.Add(120, 99)
	require.Equal(t, []int64{99}, taken(&o, 0, 1000), "the log was cut: what was behind is not there")
}

func TestFramesThatNobodyTakesAreBounded(t *testing.T) {
	var o Outgoing
	for i := range uint64(10 * maxOutgoing) {
		o.Add(i, int64(i))
		require.LessOrEqual(t, o.Len(), maxOutgoing)
	}
	list := taken(&o, 0, 1<<62)
	require.GreaterOrEqual(t, len(list), maxOutgoing/2)
	require.Equal(t, int64(10*maxOutgoing-1), list[len(list)-1], "the newest ones stay")
}
