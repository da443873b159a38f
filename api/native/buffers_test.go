package native

import (
	"bufio"
	"bytes"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestFreedDeliveriesAreReused(t *testing.T) {
	const size, rounds = 250_000, 200
	inbox := NewInbox()
	inbox.Reuses = true
	l := &sharedLink{subs: map[uint32]*Subscription{1: {Inbox: inbox}}}
	var h protocol.Header
	h.PutDeliver(1, 0, 0, 0, size)
	frames := make([]byte, size)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range rounds {
		frames[size-1] = byte(i)
		require.NoError(t, l.readDelivery(&h, nil, bufio.NewReader(bytes.NewReader(frames))))
		d := inbox.Take()[0]
		require.True(t, bytes.Equal(frames, d.Frames))
		d.Free()
	}
	runtime.ReadMemStats(&after)
	// Under the race detector, a sync.Pool drops a quarter of what it is given.
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(size*rounds*2/3))
}
