package server_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

// wholeTransaction is a transaction in one part, with a message for partition 0 of each topic.
func wholeTransaction(t *testing.T, in txn.Input, topics ...string) *txn.Part {
	var b txn.Builder
	for _, topic := range topics {
		require.NoError(t, b.Add(txn.Target{Topic: topic}, protocol.Prelude{}, nil, []byte("x"), nil))
	}
	data, err := (&txn.Request{Input: in, Outputs: b.Outputs()}).Encode()
	require.NoError(t, err)
	return &txn.Part{Total: uint32(len(data)), Data: data}
}

// Guarantee: every request needs its rights.
func TestTransactionNeedsEveryRight(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		for _, topic := range []string{"in", "a", "b"} {
			root.create(topic)
		}
		writes := []access.Rule{on(access.ResourceTopic, "a", protocol.RightWrite), on(access.ResourceTopic, "b", protocol.RightWrite)}
		reads := []access.Rule{on(access.ResourceTopic, "in", protocol.RightRead), on(access.ResourceGroup, "g", protocol.RightRead)}
		for n, c := range []struct {
			source  string
			input   txn.Input
			needs   []access.Rule
			allowed protocol.Code
		}{
			{"a", txn.Input{}, writes, protocol.OK},
			{"in", txn.Input{Name: "g", Epoch: 1, To: 1}, slices.Concat(writes, reads), protocol.Fenced},
			{"in", txn.Input{Name: "g", Acks: []protocol.SettleItem{{Lease: 1, Records: 1}}}, slices.Concat(writes, reads), protocol.UnknownSubscription},
		} {
			for missing := range len(c.needs) + 1 {
				rules, want := []access.Rule{on(access.ResourceTopic, "*", protocol.RightDescribe)}, protocol.Denied
				for i, rule := range c.needs {
					if i != missing {
						rules = append(rules, rule)
					}
				}
				if missing == len(c.needs) {
					want = c.allowed
				}
				h, _ := s.withToken(fmt.Sprint("u", n, "-", missing), rules).call(protocol.OpTransact, 0, 0, c.source, wholeTransaction(t, c.input, "a", "b"))
				require.Equal(t, want, h.Status(), "case %d without right %d", n, missing)
			}
		}
		require.EqualValues(t, 1, root.open("b", 0).End)
	})
}

func TestTransactionPartsMustFit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startSecured(t).as("root")
		p.create("a")
		send := func(total, position int, data []byte) protocol.Code {
			h, _ := p.call(protocol.OpTransact, 0, 0, "a", &txn.Part{Total: uint32(total), Position: uint32(position), Data: data})
			return h.Status()
		}
		data := wholeTransaction(t, txn.Input{}, "a").Data
		n := len(data)
		require.Equal(t, protocol.BadRequest, send(n, 10, data[10:]), "no first part")
		require.Equal(t, protocol.BadRequest, send(0, 0, nil))
		require.Equal(t, protocol.BadRequest, send(n-1, 0, data), "longer than announced")
		require.Equal(t, protocol.TooLarge, send(txn.MaxFlowBytes+1, 0, data))
		require.Equal(t, protocol.TooLarge, send(txn.MaxFlowBytes+1, n, data), "later parts repeat the refusal")
		for range 20 {
			require.Equal(t, protocol.OK, send(txn.MaxFlowBytes, 0, data), "an abandoned transaction holds no memory")
		}
		require.Equal(t, protocol.OK, send(n, 0, data[:10]))
		require.Equal(t, protocol.BadRequest, send(n, 11, data[11:]), "a gap")
		require.Equal(t, protocol.OK, send(n, 0, data[:10]))
		require.Zero(t, p.open("a", 0).End)
		require.Equal(t, protocol.OK, send(n, 10, data[10:]))
		require.EqualValues(t, 1, p.open("a", 0).End)
	})
}
