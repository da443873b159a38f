package native

import (
	"bytes"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server/inproc"
)

func TestAPipeKeepsTheOrderOfBufferedAndWaitingWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, accepted := inproc.Listen(), make(chan net.Conn)
		go func() {
			c, _ := l.Accept()
			accepted <- c
		}()
		c, err := l.Dial(t.Context(), new(inproc.Origin))
		require.NoError(t, err)
		near, far := c.(*inproc.Pipe), <-accepted
		large := bytes.Repeat([]byte("x"), 100_000)

		require.NoError(t, near.SetDeadline(time.Now().Add(time.Second)))
		_, err = near.Write(large)
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		_, err = near.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.NoError(t, near.SetDeadline(time.Time{}))

		require.True(t, near.TryWrite([]byte("first")))
		require.False(t, near.TryWrite(large))
		go func() {
			near.Write(large)
			near.Write([]byte("last"))
			near.Close()
		}()
		synctest.Wait()
		require.False(t, near.TryWrite([]byte("overtakes")))
		got, err := io.ReadAll(far)
		require.NoError(t, err)
		require.Equal(t, "first"+string(large)+"last", string(got))
		_, err = far.Write([]byte("late"))
		require.ErrorIs(t, err, io.ErrClosedPipe)
	})
}
