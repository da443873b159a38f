package txn_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// frames returns one frame for each value. A value that starts with "d" is delayed.
func frames(t testing.TB, values ...string) []byte {
	var all []byte
	for _, v := range values {
		var b txn.Builder
		var p protocol.Prelude
		if v[0] == 'd' {
			p = protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: 1}
		}
		require.NoError(t, b.Add(txn.Target{Topic: "out"}, p, nil, []byte(v), nil))
		all = append(all, b.Outputs()[0].Frames...)
	}
	return all
}

func TestInvalidRequestsAreRefused(t *testing.T) {
	a := txn.Output{txn.Target{Topic: "a"}, frames(t, "x")}
	acks := func(bases ...uint64) (list []protocol.SettleItem) {
		for _, base := range bases {
			list = append(list, protocol.SettleItem{Base: base, Records: 2})
		}
		return list
	}
	for name, c := range map[string]struct {
		txn.Request
		code protocol.Code
	}{
		"nothing":              {txn.Request{}, protocol.BadRequest},
		"a foreign source":     {txn.Request{Partition: 1, Outputs: []txn.Output{a}}, protocol.BadRequest},
		"a target twice":       {txn.Request{Outputs: []txn.Output{a, a}}, protocol.BadRequest},
		"an empty share":       {txn.Request{Outputs: []txn.Output{{Target: a.Target}}}, protocol.BadFrame},
		"a cut frame":          {txn.Request{Outputs: []txn.Output{{a.Target, a.Frames[:len(a.Frames)-1]}}}, protocol.BadFrame},
		"an internal topic":    {txn.Request{Outputs: []txn.Output{a, {txn.Target{Topic: "_millrace"}, a.Frames}}}, protocol.BadName},
		"acks without a queue": {txn.Request{Input: txn.Input{Acks: acks(0)}, Outputs: []txn.Output{a}}, protocol.BadRequest},
		"overlapping acks":     {txn.Request{Input: txn.Input{Name: "q", Acks: acks(0, 1)}}, protocol.BadRequest},
		"acks and an offset":   {txn.Request{Input: txn.Input{Name: "q", Acks: acks(0), Epoch: 1, To: 1}}, protocol.BadRequest},
		"no progress":          {txn.Request{Input: txn.Input{Name: "g", Epoch: 1, From: 3, To: 3}}, protocol.BadRequest},
	} {
		b, err := c.Encode()
		require.NoError(t, err)
		_, err = new(txn.Request).Decode("a", b)
		require.ErrorIs(t, err, c.code, name)
	}
	var plain protocol.Batch
	require.NoError(t, plain.Add(nil, []byte("x"), nil))
	_, err := txn.Verify(plain.Seal(), 10)
	require.ErrorIs(t, err, protocol.BadRequest, "a target could not count such a frame")

	chainStep := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, FirstSequence: 1}}
	require.NoError(t, chainStep.Add(nil, []byte("x"), nil))
	_, err = txn.Verify(chainStep.Seal(), 10)
	require.ErrorIs(t, err, protocol.BadRequest, "only the broker may hide a message from other queues in this way")
}

func FuzzRequest(f *testing.F) {
	seed, err := (&txn.Request{Session: 1, Input: txn.Input{Name: "q", Acks: []protocol.SettleItem{{Records: 1}}}, Outputs: []txn.Output{{txn.Target{Topic: "a"}, frames(f, "x", "d")}}}).Encode()
	require.NoError(f, err)
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		var m txn.Request
		if _, err := m.Decode("a", b); err == nil {
			again, err := m.Encode()
			require.NoError(t, err)
			require.Equal(t, b, again)
			for _, s := range m.Outputs {
				_, _ = txn.Verify(s.Frames, 100) // it must not panic
			}
		}
	})
}
