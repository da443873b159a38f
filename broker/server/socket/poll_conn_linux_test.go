package socket

import (
	"io"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

const testID = 1<<40 | 1<<31 | 7 // needs both halves of an epoll event

// watched returns a connection in a set, and its peer.
func watched(t *testing.T) (*PollSet, *conn, net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	peer, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	accepted, err := Accept(l)
	require.NoError(t, err)
	c := accepted.(*conn)
	s, err := NewPollSet(c)
	require.NoError(t, err)
	require.NoError(t, s.Add(c, testID))
	t.Cleanup(func() {
		s.Remove(c)
		c.Close()
		peer.Close()
		require.NoError(t, s.Close())
	})
	return s, c, peer
}

func requireReady(t *testing.T, s *PollSet) {
	ids, err := s.Wait(nil)
	require.NoError(t, err)
	require.Equal(t, []uint64{testID}, ids)
}

func TestClosedSocketLeavesTheSetDespiteADuplicate(t *testing.T) {
	s, c, peer := watched(t)
	duplicate, err := unix.Dup(c.fd)
	require.NoError(t, err)
	defer unix.Close(duplicate)
	require.NoError(t, peer.Close())
	requireReady(t, s)
	require.NoError(t, c.Close())
	s.Remove(c)
	ready, err := unix.EpollWait(s.waiter.(*epollWaiter).inner, make([]unix.EpollEvent, 1), 0)
	require.NoError(t, err)
	require.Zero(t, ready)
}

func TestBlockedWriteSurvivesChangesOfTheSet(t *testing.T) {
	s, c, peer := watched(t)
	blocked, written := make(chan struct{}), make(chan error, 1)
	go func() {
		calls := 0
		written <- rawConn{c}.Write(func(uintptr) bool {
			if calls++; calls == 1 { // as if the socket were full
				return false
			}
			blocked <- struct{}{}
			<-blocked
			return true
		})
	}()
	<-blocked
	release := sync.OnceFunc(func() { close(blocked) })
	defer release()

	_, err := peer.Write([]byte("x"))
	require.NoError(t, err)
	requireReady(t, s)
	s.Remove(c)
	require.ErrorIs(t, s.Add(c, testID), errWriting)

	release()
	require.NoError(t, <-written)
	require.NoError(t, s.Add(c, testID))
	requireReady(t, s)
	n, err := c.ReadNow(make([]byte, 2))
	require.NoError(t, err)
	require.Equal(t, 1, n)
}

// The number of a closed descriptor may already belong to another file.
func TestClosedConnectionIsReportedAndNoLongerUsed(t *testing.T) {
	s, c, peer := watched(t)
	require.NoError(t, c.Close())
	requireReady(t, s)
	b := make([]byte, 1)
	for _, use := range []func([]byte) (int, error){c.ReadNow, c.Read, c.Write} {
		_, err := use(b)
		require.ErrorIs(t, err, net.ErrClosed)
	}
	require.ErrorIs(t, c.CloseWrite(), net.ErrClosed)
	require.ErrorIs(t, c.Close(), net.ErrClosed)
	_, err := peer.Read(b)
	require.ErrorIs(t, err, io.EOF, "a duplicate of the descriptor is still open")
}

func TestInterruptedWaitStillReportsSockets(t *testing.T) {
	s, _, peer := watched(t)
	require.NoError(t, peer.Close())
	requireReady(t, s)
	s.waiter.interrupt()
	requireReady(t, s)
}
