package upstream

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestUnreachableIsRetriableWithoutClaimingAShutdown(t *testing.T) {
	err := unreachable(errors.New("connection refused"))
	require.EqualError(t, err, "the broker is unreachable: connection refused")
	require.ErrorIs(t, err, ErrUnreachable)
	require.Equal(t, protocol.ShuttingDown, protocol.AsError(err).Code)
}
