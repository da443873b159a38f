package client_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// TestProducerLateAckDoesNotAffectLaterMessages: a batch that timed out in flight and its copy for the callbacks are both
// used again, and share no memory.
func TestProducerLateAckDoesNotAffectLaterMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p, l := producer(t, c), newLedger()
		require.NoError(t, p.Async(message("late"), l.of("late")))
		conn.Open(1)
		late := conn.Run()
		l.await(t, 1)
		require.NoError(t, p.Flush(within(t)))
		require.NoError(t, p.Async(message("a"), l.of("a")))
		conn.Ack(late, 0)
		a := conn.Run()
		require.NoError(t, p.Async(message("b"), l.of("b")))
		conn.Ack(a, 1)
		conn.RefuseRun(conn.Run(), &protocol.Error{Code: protocol.TooLarge})
		require.NoError(t, p.Flush(within(t)))
		require.Len(t, l.news, 2, "one callback each")
		require.NoError(t, l.errs["a"])
		require.ErrorIs(t, l.errs["b"], protocol.TooLarge)
	})
}
