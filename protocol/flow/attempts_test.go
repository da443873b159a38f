package flow_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

func TestAnUnreadableLimitOnAttemptsAllowsOne(t *testing.T) {
	for text, want := range map[string]uint16{"3": 3, "\x01": 1, "\x00\x00\x00\x01": 1, "1.0": 1, "70000": 0, "0": 0, "": 0} {
		headers, err := protocol.Headers(nil).Append(flow.HeaderMaxAttempts, []byte(text))
		require.NoError(t, err)
		require.Equal(t, want, flow.MaxAttempts(headers), "%q", text)
	}
}
