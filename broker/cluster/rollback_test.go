//go:build !skiplong

package cluster

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

func TestRunsFormatIsStable(t *testing.T) {
	const stored = `{"cluster":1,"node":2,"runs":[{"run":3,"id":4,"tick":5}],"seen":{"6":{"run":7,"id":8,"tick":9}},"peers":["a:1"],"distrust":{"why":"w","replica":10}}`
	var h history
	require.NoError(t, json.Unmarshal([]byte(stored), &h))
	require.Equal(t, history{Cluster: 1, Node: 2, Runs: []stamp{{3, 4, 5}}, Seen: map[meta.NodeID]stamp{6: {7, 8, 9}}, Peers: []string{"a:1"},
		Distrust: &distrust{Why: "w", Replica: 10}}, h)
}

func TestHistoryContradictsOnlyWhatItHasForgotten(t *testing.T) {
	h := history{Runs: []stamp{{5, 50, 3}}}
	h.begin(60)
	for s, want := range map[stamp]bool{
		{}:         false, // the other node knows nothing
		{4, 40, 9}: false, // before the oldest run that is kept
		{5, 50, 3}: false,
		{6, 60, 0}: false,
		{5, 50, 4}: true, // copied while it ran
		{6, 61, 0}: true, // copied while it was stopped
		{7, 70, 0}: true,
	} {
		require.Equal(t, want, h.contradicts(s), s)
	}

	h.restart(stamp{7, 70, 0}, time.Unix(1, 0))
	require.False(t, h.contradicts(stamp{9, 90, 0}), "a second witness causes no second rebuild")
	require.True(t, h.Runs[0].follows(stamp{9, 90, 0}))
	for range 2 * maxRuns {
		h.begin(1)
	}
	require.Len(t, h.Runs, maxRuns)
}
