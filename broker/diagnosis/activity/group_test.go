package activity

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestALagBesideAnOutageSaysIfItIsIncomplete(t *testing.T) {
	r := &GroupReading{Partitions: 1, Lag: 3}
	require.Contains(t, ExplainGroup(r, Coverage{Partitions: 2, Unavailable: 1}).Diagnosis, "others is at most 3 messages")
	require.Contains(t, ExplainGroup(r, Coverage{Partitions: 3, Unavailable: 1}).Diagnosis, "measured ones is at most 3 messages")
}
