package memnet_test

import (
	"bytes"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func connect(t *testing.T) (client, server *memnet.Conn) {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	c, err := memnet.Dial(t.Context(), "tcp", l.Addr().String())
	require.NoError(t, err)
	s, err := l.Accept()
	require.NoError(t, err)
	return c.(*memnet.Conn), s.(*memnet.Conn)
}

func TestWriteBlocksAtTheBufferSizeAndHalfCloseDeliversEverything(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := connect(t)
		sent := bytes.Repeat([]byte("0123456789"), memnet.DefaultBuffer)
		go func() {
			if _, err := client.Write(sent); err == nil {
				client.CloseWrite()
			}
		}()
		synctest.Wait()
		require.Equal(t, memnet.DefaultBuffer, server.Unread())
		got, err := io.ReadAll(server)
		require.NoError(t, err)
		require.True(t, bytes.Equal(sent, got))

		_, err = server.Write([]byte("answer"))
		require.NoError(t, err)
		require.NoError(t, server.Close())
		got, err = io.ReadAll(client)
		require.NoError(t, err)
		require.Equal(t, "answer", string(got))
	})
}

func TestDeadlinesEndBlockedCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := connect(t)
		require.NoError(t, server.SetReadBuffer(3))
		require.NoError(t, client.SetWriteDeadline(time.Now().Add(time.Hour)))
		n, err := client.Write([]byte("abcdef"))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.Equal(t, 3, n)

		time.AfterFunc(time.Hour, func() { client.SetReadDeadline(time.Now()) })
		_, err = client.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	})
}

func TestResetDiscardsBufferedBytes(t *testing.T) {
	client, server := connect(t)
	_, err := client.Write([]byte("lost"))
	require.NoError(t, err)
	require.NoError(t, client.Reset())
	_, err = server.Read(make([]byte, 4))
	require.ErrorIs(t, err, syscall.ECONNRESET)
	_, err = client.Read(make([]byte, 4))
	require.ErrorIs(t, err, net.ErrClosed)
}

func TestAnAddressIsTakenUntilItsListenerCloses(t *testing.T) {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	addr := l.Addr().String()
	_, err = memnet.Listen(addr)
	require.ErrorIs(t, err, syscall.EADDRINUSE)
	require.NoError(t, l.Close())
	_, err = memnet.Dial(t.Context(), "tcp", addr)
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
	l, err = memnet.Listen(addr)
	require.NoError(t, err)
	require.NoError(t, l.Close())
}

func TestFirstWriteAfterThePeerClosedSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := connect(t)
		require.NoError(t, client.Close())
		for _, data := range []string{"", "late answer"} {
			n, err := server.Write([]byte(data))
			require.NoError(t, err)
			require.Len(t, data, n)
		}
		_, err := server.Write([]byte("more"))
		require.ErrorIs(t, err, syscall.EPIPE)
	})
}
