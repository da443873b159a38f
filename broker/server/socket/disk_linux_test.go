package socket

import (
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCloseDoesNotWaitForTheDisk(t *testing.T) {
	for _, inLoop := range []bool{false, true} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer l.Close()
		peer, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		defer peer.Close()
		nc, err := Accept(l)
		require.NoError(t, err)
		var s Socket
		s.Init(nc, Options{Clock: new(atomic.Int64), Log: slog.Default})
		if inLoop {
			set, err := NewPollSet(nc.(PollSource))
			require.NoError(t, err)
			defer set.Close()
			require.NoError(t, set.Add(nc.(PollSource), 1))
		}
		disk, written := make(chan struct{}), make(chan error)
		go func() {
			written <- s.WhenWritable(func(uintptr) bool {
				<-disk
				<-disk
				return false
			})
		}()
		disk <- struct{}{}
		require.NoError(t, s.Close())
		_, err = peer.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
		close(disk)
		require.ErrorIs(t, <-written, net.ErrClosed)
	}
}
