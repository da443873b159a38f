package protocol_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/millrace-mq/millrace/protocol"
)

func TestSnoozeIsStoredAsALostLease(t *testing.T) {
	snoozed := SettleRecord{Items: []Settled{{Verb: SettledSnoozed, Lease: 1, Records: 1, At: 5, Reason: SnoozePrefix + "429"}}}
	stored := snoozed.AppendTo(nil)
	require.EqualValues(t, SettledLost, stored[8])
	var read SettleRecord
	require.NoError(t, read.Decode(stored))
	require.Equal(t, snoozed.Items, read.Items)
}
