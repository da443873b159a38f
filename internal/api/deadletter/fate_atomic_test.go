package deadletter

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestALetterThatATransactionMovedIsRedriven(t *testing.T) {
	require.Equal(t, Fate{State: "redriven", At: 1}, fateOf(protocol.Address{}, protocol.TraceEvent{At: 1, Reason: "redriven to jobs/0"}))
}
