package flow_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func TestStepsWithACodecAreRefusedOnlyIfTheyMustInherit(t *testing.T) {
	p := flow.Placement{Home: txn.Target{Topic: "t"}, Key: []byte("k"), Lane: protocol.LaneNormal}
	var b txn.Builder
	require.NoError(t, b.Add(p.Home, protocol.Prelude{}, nil, []byte("step"), nil))
	outputs := b.Outputs()
	then := &flow.Ending{Kind: flow.KindThen}
	require.True(t, p.Changes(outputs, then))

	outputs[0].Frames[protocol.HeaderSize] |= 3 << 4 // an application's codec
	require.False(t, p.Changes(outputs, then))
	require.False(t, p.Changes(nil, &flow.Ending{Kind: flow.KindBatch, Callback: outputs[0].Frames}))

	p.MustInherit = true
	require.True(t, p.Changes(outputs, then))
	_, err := p.Apply(outputs, then)
	require.ErrorContains(t, err, "plain messages")
}

func TestDelayedAndImmediateStepsReachAnotherNodeTogether(t *testing.T) {
	var b txn.Builder
	for _, prelude := range []protocol.Prelude{{}, {Flags: protocol.FlagDeliverAt, DeliverAt: 1}, {}} {
		require.NoError(t, b.Add(txn.Target{}, prelude, nil, []byte("step"), nil))
	}
	relay := func(frames []byte) error {
		sent := txn.Delivery{Parcels: []txn.Parcel{{Serial: 1, Frames: frames}}}
		return new(txn.Delivery).Decode(sent.AppendTo(nil))
	}
	frames := flow.Address(b.Outputs()[0].Frames, flow.Recipient(7), true)
	require.NoError(t, relay(frames))
	require.Error(t, relay(frames[:len(frames)-1]))
}
