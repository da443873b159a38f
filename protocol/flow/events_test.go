package flow_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func TestEventsAtTheSizeLimitGoWithoutTheirEmitter(t *testing.T) {
	const events = 10_000
	encode := func(valueBytes int) ([]byte, error) {
		plan := flow.Plan{Events: true, Steps: slices.Repeat([]flow.Step{{Value: make([]byte, valueBytes)}}, events)}
		request := txn.Request{Input: txn.Input{Name: "billing", Acks: []protocol.SettleItem{{Lease: 1, Records: 1}}}}
		return plan.Encode(request, "sales", func(string, []byte) (uint32, error) { return 0, nil }, func(string) (uint32, error) { return 1 << 20, nil })
	}
	const output = txn.MaxBytes / events

	roomy, err := encode(output / 2)
	require.NoError(t, err)
	require.Equal(t, events, bytes.Count(roomy, []byte(flow.HeaderEmitter)))

	tight, err := encode(output - len(flow.HeaderEmitter+"sales/0@0 billing"))
	require.NoError(t, err)
	require.Zero(t, bytes.Count(tight, []byte(flow.HeaderEmitter)))

	_, err = encode(output + 1)
	require.ErrorIs(t, err, protocol.TooLarge)
}
