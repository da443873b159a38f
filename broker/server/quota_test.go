//go:build !skiplong

package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestQuotaRefusesAtEitherLimit(t *testing.T) {
	require.NoError(t, checkQuota("handles", 9, 10, 99, 100))
	err := checkQuota("handles", 10, 10, 0, 100)
	require.ErrorIs(t, err, protocol.Quota)
	require.ErrorContains(t, err, "handles of the connection: 11 exceeds the limit of 10 (limits.handles)")
	err = checkQuota("handles", 0, 10, 100, 100)
	require.ErrorIs(t, err, protocol.Quota)
	require.ErrorContains(t, err, "handles of all connections: 101 exceeds the limit of 100 (all_handles)")
}
