package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	core "github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAFullMemoryBudgetOfTheBrokerRefusesNewTopicsAndGroups(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		g := e.team("new", 1)
		e.broker.Broker.Reconfigure(core.Live{StateBytes: 1})
		g.publish()

		create := &kmsg.CreateTopicsRequest{Version: 4, Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "other", NumPartitions: 1, ReplicationFactor: -1}}}
		created := e.socket().ask(create).(*kmsg.CreateTopicsResponse).Topics[0]
		require.Equal(t, kerr.PolicyViolation.Code, created.ErrorCode)
		require.Contains(t, *created.ErrorMessage, "limits.state_bytes")
		for _, assignor := range []string{"range", "own"} {
			q := joinRequest(assignor, nil, "orders")
			q.Protocols[0].Name = assignor
			require.Equal(t, kerr.GroupMaxSizeReached.Code, e.socket().ask(q).(*kmsg.JoinGroupResponse).ErrorCode)
		}
		require.Equal(t, kerr.InvalidCommitOffsetSize, g.commitAs(&kmsg.JoinGroupResponse{Generation: -1}, nil))
	})
}

func TestLargeRequestsHaveAPooledBufferUnlessTheBudgetIsReduced(t *testing.T) {
	const streaming = 10_000 * 1100 // franz-go buffers 10,000 records by default
	for _, c := range []struct {
		budget, request, capacity int
		pooled                    bool
	}{
		{DefaultMemory, 4<<20 + 1, 8 << 20, true},
		{DefaultMemory, 8 << 20, 8 << 20, true},
		{DefaultMemory, streaming, 16 << 20, true},
		{DefaultMemory, 16<<20 + 1, 16<<20 + 1, false},
		{DefaultMemory, 32 << 20, 32 << 20, false},
		{DefaultMemory / 2, streaming, streaming, false},
	} {
		s, _ := sharingServer(c.budget)
		x := &exchange{conn: &conn{server: s}}
		b, err := x.borrow(t.Context(), c.request)
		require.NoError(t, err)
		require.Equal(t, c.capacity, cap(b.bytes))
		require.Equal(t, c.capacity, x.charged, "the budget counts all of it")
		require.Equal(t, c.pooled, poolOf(b.size) != nil)
		x.release()
	}
}

func TestAFreedBufferIsReused(t *testing.T) {
	// A sync.Pool may drop any one buffer, and often does under the race detector.
	for range 100 {
		first := newBuffer(largestReused)
		first.free()
		if newBuffer(largestReused) == first {
			return
		}
	}
	t.Fatal("every buffer was allocated")
}
