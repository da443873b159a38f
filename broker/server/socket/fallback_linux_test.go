package socket

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// refuseSendfile makes sendfile fail with EINVAL, as it does for an output with O_APPEND.
func (p *pair) refuseSendfile() {
	require.NoError(p.t, p.raw.Control(func(fd uintptr) {
		_, err := unix.FcntlInt(fd, unix.F_SETFL, unix.O_APPEND|unix.O_NONBLOCK)
		require.NoError(p.t, err)
	}))
}

func TestSendFileCopiesWhenSendfileIsRefused(t *testing.T) {
	const pos, size = 1234, 4 << 20
	content := make([]byte, pos+size)
	rand.NewChaCha8([32]byte{}).Read(content)
	for _, before := range []int{0, 100_000} {
		t.Run(fmt.Sprintf("after %d bytes", before), func(t *testing.T) {
			p := newPair(t, new(atomic.Int64))
			p.copied = new(atomic.Uint64)
			require.NoError(t, p.net.(*net.TCPConn).SetWriteBuffer(128<<10)) // the section does not fit into the socket
			require.NoError(t, p.peer.(*net.TCPConn).SetReadBuffer(128<<10))
			_, err := p.file.WriteAt(content, 0)
			require.NoError(t, err)
			if before == 0 {
				p.refuseSendfile()
			}
			sent := make(chan error, 1)
			go func() {
				sent <- p.SendFile(p.file.Fd(), pos, size)
				_ = p.net.Close() // ends the read below
			}()
			got := make([]byte, before)
			_, err = io.ReadFull(p.peer, got)
			require.NoError(t, err)
			p.refuseSendfile()
			rest, err := io.ReadAll(p.peer)
			require.NoError(t, err)
			require.NoError(t, <-sent)
			require.True(t, string(content[pos:]) == string(got)+string(rest), "the bytes differ")
			direct := p.Socket.sendfileBytes.Load()
			require.GreaterOrEqual(t, direct, uint64(before))
			require.Less(t, direct, uint64(size))
			require.Equal(t, size-direct, p.copied.Load())
			require.Equal(t, uint64(size), p.out.Load())
		})
	}
}

func TestSendFileFallbackReportsAShortFile(t *testing.T) {
	p := newPair(t, new(atomic.Int64))
	require.NoError(t, p.file.Truncate(100))
	p.refuseSendfile()
	require.ErrorIs(t, p.SendFile(p.file.Fd(), 0, 200), io.ErrUnexpectedEOF)
}
