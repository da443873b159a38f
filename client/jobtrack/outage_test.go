package jobtrack

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAnOutageIsRecognizedInEachFormOfError(t *testing.T) {
	for _, code := range []protocol.Code{protocol.NotLeader, protocol.UnknownOutcome} {
		refusal := &protocol.Error{Code: code}
		for _, err := range []error{code, refusal, fmt.Errorf("partition 1: %w", refusal)} {
			require.True(t, new(Tracker).mayPass(err), "%v", err)
		}
	}
}
