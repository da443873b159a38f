package txn_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func TestLettersCountAsRedrivenOnlyIfEachHasACopyInOneTopic(t *testing.T) {
	redriven, err := protocol.Headers(nil).Append(jobwire.HeaderRedriven, []byte("1"))
	require.NoError(t, err)
	reason := func(headers protocol.Headers, topics ...string) string {
		var b txn.Builder
		for _, topic := range topics {
			require.NoError(t, b.Add(txn.Target{Topic: topic}, protocol.Prelude{}, nil, []byte("v"), headers))
		}
		return txn.RedriveReason([]protocol.SettleItem{{Records: 2}}, b.Outputs())
	}
	require.Equal(t, jobwire.ReasonRedriven+"a", reason(redriven, "a", "a"))
	require.Empty(t, reason(redriven, "a"))
	require.Empty(t, reason(redriven, "a", "a", "a"))
	require.Empty(t, reason(redriven, "a", "b"))
	require.Empty(t, reason(nil, "a", "a"))
}
