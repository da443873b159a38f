package native

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCostlyRunsShareABoundedNumberOfLinks(t *testing.T) {
	s := &Session{shared: &NewSessions[int](Options{Handles: 100, Subscriptions: 100}).shared}
	pick := func(topic string) *sharedLink { return s.pick(partitionName{}, linkUse{costlyRuns, topic}) }
	for i := range maxIsolated {
		topic := strconv.Itoa(i)
		require.Nil(t, pick(topic), "the links of other topics are busy")
		l := &sharedLink{use: linkUse{costlyRuns, "idle"}}
		s.links = append(s.links, l)
		require.Same(t, l, pick(topic), "an idle link changes its topic")
		require.Same(t, l, pick(topic))
	}
	require.Nil(t, s.pick(partitionName{}, linkUse{}), "other requests never take such a link")
	s.release(s.links[3])
	require.Same(t, s.links[3], pick("one more"))
}
