//go:build !skiplong

package producer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

// The old connection's writer can be stuck in a write until the pipeline has a handle on the new connection. On the
// old one, that number may mean another partition.
func TestMovedPipelineSendsNothingOnItsOldConnection(t *testing.T) {
	cfg := DefaultConfig()
	cfg.Unnumbered = true
	p := &Producer{cfg: cfg}
	p.alarm.Start()
	defer p.alarm.Stop()
	l := &pipeline{p: p, topic: &topic{p: p}}
	openOn := func(c *wire.Conn, handle uint32) *sender {
		p.mu.Lock()
		defer l.unlockAndAct()
		l.setConn(c)
		l.handle = handle
		return l.sender
	}
	old := openOn(new(wire.Conn), 1)
	require.NoError(t, l.add(&Message{Value: []byte("v")}, attributes{}, entry{}, 1))
	require.Len(t, old.ready, 1)
	current := openOn(new(wire.Conn), 2)

	require.Empty(t, old.Take(nil, wire.InlineSize, false))
	request := current.Take(nil, wire.InlineSize, false)
	require.Len(t, request, 1)
	require.EqualValues(t, 2, request[0].Handle)
}
