package lease

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheLineCallsMoreReceivesWhileThereIsABacklog(t *testing.T) {
	var l line
	places := make([]place, maxWatchers+5)
	for i := range places {
		places[i].line = &l
		places[i].standBy()
	}
	standing := func() (list []int) {
		for i := range places {
			if places[i].element != nil {
				list = append(list, i-maxWatchers)
			}
		}
		require.Equal(t, maxWatchers, l.watchers)
		return list
	}
	places[0].served(true)
	places[0].leave()
	require.Equal(t, []int{1, 2, 3, 4}, standing())
	places[1].leave()
	require.Equal(t, []int{1, 2, 3}, standing())
	places[2].served(false)
	require.Equal(t, []int{3}, standing())
}
