package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
)

func TestAFullMemoryBudgetRefusesOnlyWhatAddsState(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const post = "POST /v1/topics/t/messages"
		a.with("Idempotency-Key", "old").ok(post, "v")
		a.broker.Broker.Reconfigure(broker.Live{StateBytes: 1})

		refused := a.with("Idempotency-Key", "new").do(post, "v").problem(429, "QUOTA", "more message IDs").has("retriable", "true")
		require.Equal(t, "1", refused.Header.Get("Retry-After"))
		require.Contains(t, refused.get("hint"), "repeats of older messages are then stored again")
		a.do(post+"?delay=1h", "v").problem(429, "QUOTA", "limits.state_bytes").has("retriable", "true")
		a.do("POST /v1/topics/new/messages", "v").problem(429, "QUOTA", "more partitions").has("retriable", "true")
		a.with("Idempotency-Key", "old").ok(post, "v").has("duplicate", "true")
		a.ok(post, "v").has("offset", "1")
	})
}
