package socket

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// pair is a socket, its peer, and a file to send.
type pair struct {
	Socket
	t    *testing.T
	peer net.Conn
	file *os.File
}

func newPair(t *testing.T, places *atomic.Int64) *pair {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	p := &pair{t: t}
	p.peer, err = net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	nc, err := l.Accept()
	require.NoError(t, err)
	p.Init(nc, Options{Clock: new(atomic.Int64), Out: new(atomic.Uint64), Sendfile: new(atomic.Uint64), Wide: places, Log: slog.Default})
	p.file, err = os.Create(filepath.Join(t.TempDir(), "file"))
	require.NoError(t, err)
	require.NoError(t, p.file.Truncate(wideThreshold))
	t.Cleanup(func() { p.peer.Close(); nc.Close(); p.file.Close() })
	return p
}

// carry sends n bytes of the file and reads them.
func (p *pair) carry(n int64) {
	sent := make(chan error, 1)
	go func() { sent <- p.SendFile(p.file.Fd(), 0, n) }()
	_, err := io.CopyN(io.Discard, p.peer, n)
	require.NoError(p.t, err)
	require.NoError(p.t, <-sent)
}

// stall earns the wide backlog and fills it with n bytes that the peer does not read.
func (p *pair) stall() (n int64) {
	require.NoError(p.t, p.peer.(*net.TCPConn).SetReadBuffer(128<<10))
	p.carry(wideThreshold)
	written, err := p.WriteNow(make([]byte, 2*wideBacklog))
	require.NoError(p.t, err)
	if unsent := p.Kernel().Unsent; unsent <= 4*narrowBacklog {
		p.t.Skipf("this kernel's send buffer takes only %d bytes", unsent)
	}
	return int64(written)
}

// bound is the backlog as the kernel has it.
func (p *pair) bound() (bytes int) {
	var err error
	require.NoError(p.t, p.raw.Control(func(fd uintptr) { bytes, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT) }))
	require.NoError(p.t, err)
	return bytes
}

func TestBacklogIsWideWhileThePeerIsFast(t *testing.T) {
	var places atomic.Int64
	p := newPair(t, &places)
	for range 2 {
		p.carry(wideThreshold - 1)
		require.Equal(t, narrowBacklog, p.bound())
		p.Look()
	}
	p.carry(wideThreshold)
	p.Look()
	require.Equal(t, wideBacklog, p.bound())
	require.EqualValues(t, 1, places.Load())
	p.Look()
	require.Equal(t, narrowBacklog, p.bound())
	require.Zero(t, places.Load())
}

func TestBacklogWideSlotsAreLimited(t *testing.T) {
	var places atomic.Int64
	places.Store(maxWide - 1)
	first, second := newPair(t, &places), newPair(t, &places)
	first.carry(wideThreshold)
	second.carry(wideThreshold)
	require.Equal(t, []int{wideBacklog, narrowBacklog}, []int{first.bound(), second.bound()})
	require.NoError(t, first.Close())
	require.ErrorIs(t, first.Close(), net.ErrClosed)
	second.carry(1)
	require.Equal(t, wideBacklog, second.bound())
	require.EqualValues(t, maxWide, places.Load())
}

// Else any number of peers could take a wide backlog one after the other, fill it and stop.
func TestBacklogSlotIsKeptWhileTheKernelHoldsUnsentBytes(t *testing.T) {
	var places atomic.Int64
	p := newPair(t, &places)
	n := p.stall()
	p.Look()
	p.Look()
	require.Equal(t, narrowBacklog, p.bound())
	require.EqualValues(t, 1, places.Load(), "%d bytes are unsent", p.Kernel().Unsent)
	_, err := io.CopyN(io.Discard, p.peer, n)
	require.NoError(t, err)
	p.Look()
	require.Zero(t, places.Load())
}

func TestBacklogIsDiscardedWhenAPeerIsAborted(t *testing.T) {
	p := newPair(t, new(atomic.Int64))
	p.stall()
	require.NoError(t, p.Close())
	_, err := io.Copy(io.Discard, p.peer)
	require.ErrorIs(t, err, unix.ECONNRESET)
}

func TestBacklogIsDeliveredOnAGracefulClose(t *testing.T) {
	p := newPair(t, new(atomic.Int64))
	n := p.stall()
	ended := make(chan error, 1)
	go func() { ended <- errors.Join(p.CloseWrite(), p.Close()) }()
	got, err := io.Copy(io.Discard, p.peer)
	require.NoError(t, err)
	require.Equal(t, n, got)
	require.NoError(t, <-ended)
}
