//go:build !skiplong

package httpapi_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestASentMessageWithoutAnAnswerInvitesNoRetry(t *testing.T) {
	noQuorum := &protocol.Error{Code: protocol.NoQuorum}
	for _, reason := range []error{context.DeadlineExceeded, context.Canceled, client.ErrDisconnected, noQuorum} {
		code, retriable := httpapi.ProblemOf(&client.DeliveryError{Sent: true, Reason: reason})
		require.Equal(t, "UNKNOWN_OUTCOME", code, reason)
		require.False(t, retriable, reason)

		_, retriable = httpapi.ProblemOf(&client.DeliveryError{Reason: reason})
		require.True(t, retriable, reason)
	}
}
