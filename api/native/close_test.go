package native

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestCloseEndsARequestBetweenItsRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := NewSessions[string](Options{})
		s := all.Enter("user", func() Dial {
			return func(context.Context) (net.Conn, error) { return nil, ErrLinkClosed }
		})
		defer s.Leave()
		ended := make(chan error, 1)
		go func() {
			_, err := jobBroker{s}.Partitions(t.Context(), "t")
			ended <- err
		}()
		synctest.Wait()
		all.Close()
		require.ErrorIs(t, <-ended, protocol.ShuttingDown)
	})
}
