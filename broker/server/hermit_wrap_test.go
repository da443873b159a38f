//go:build !skiplong

package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server/buffer"
)

// TestHermitProducersExceedTheBudgetOneAtATime: when what was read fills the budget, frames must
// still be wrapped and appended, or nothing would ever come back.
func TestHermitProducersExceedTheBudgetOneAtATime(t *testing.T) {
	s := &Server{buffers: buffer.New(2<<20, minDeliveryBudget)}
	for s.buffers.Take(4<<10) != nil {
	}
	full := s.buffers.Used()
	first := &legacyProducer{handle: handle{conn: &conn{server: s}}}
	second := &legacyProducer{handle: handle{conn: &conn{server: s}}}
	first.acquireBuffer(1 << 20)
	held := make(chan struct{})
	go func() { second.acquireBuffer(1 << 20); close(held) }()
	require.False(t, s.overBudgetMu.TryLock())
	select {
	case <-held:
		t.Fatal("two at a time")
	default:
	}
	require.Equal(t, full+1<<20, s.buffers.Used())
	first.releaseBuffer()
	<-held
	require.Equal(t, full+1<<20, s.buffers.Used())
	second.releaseBuffer()
	require.Equal(t, full, s.buffers.Used())
	require.True(t, s.overBudgetMu.TryLock())
}
