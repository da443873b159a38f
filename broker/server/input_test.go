package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server/buffer"
)

func TestTheReadBufferFollowsWhatIsRead(t *testing.T) {
	c := &conn{server: &Server{maxRead: maxReadBuffer}}
	c.greeted.Store(true)
	after := func(reads, bytes int) int {
		for range reads {
			c.in.buf, c.in.end = make([]byte, c.target()), 0
			c.noteRead(bytes)
		}
		return c.target()
	}
	require.Equal(t, buffer.Small, after(2*shrinkAfter, 64))
	require.Equal(t, readBuffer, after(1, buffer.Small))
	require.Equal(t, buffer.Small, after(2*shrinkAfter, 64))
}
