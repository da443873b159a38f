package cli

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestErrorCodeStaysUnknownAfterARefusedRetry(t *testing.T) {
	err := fmt.Errorf("%w; then: %w", protocol.UnknownOutcome, &protocol.Error{Code: protocol.Denied})
	require.Equal(t, "UNKNOWN_OUTCOME", codeName(err))
}
