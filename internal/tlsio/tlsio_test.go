package tlsio_test

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

type budget struct {
	full bool
	used atomic.Int64
}

func (b *budget) Reserve(bytes int) bool {
	if !b.full {
		b.used.Add(int64(bytes))
	}
	return !b.full
}

func (b *budget) Release(bytes int) { b.used.Add(-int64(bytes)) }

// pair is a connection whose ends share a budget.
type pair struct {
	budget
	client, server *tls.Conn
	socket         *memnet.Conn // of the server
}

// withPair runs a test with each version of TLS. The test must leave no buffer in use.
func withPair(t *testing.T, test func(*testing.T, *pair)) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		synctest.Test(t, func(t *testing.T) {
			config := tlstest.Config(t)
			config.MaxVersion = version
			l, err := memnet.Listen("127.0.0.1:0")
			require.NoError(t, err)
			defer l.Close()
			near, err := new(tlstest.Links).Dial(t.Context(), "tcp", l.Addr().String())
			require.NoError(t, err)
			defer near.Close()
			p := new(pair)
			far, err := tlsio.NewListener(l, config, p).Accept()
			require.NoError(t, err)
			p.client, p.server = tlsio.Client(near, config, p), far.(*tls.Conn)
			p.socket = tlsio.Socket(far).(*memnet.Conn)
			go p.client.Handshake()
			require.NoError(t, p.server.Handshake())
			synctest.Wait()
			test(t, p)
			require.Zero(t, p.used.Load())
		})
	}
}

func pattern(size int) []byte { return bytes.Repeat([]byte("abcdefg"), size/7+1)[:size] }

// send writes until the client has finished or has to wait.
func (p *pair) send(size int) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := tlsio.Write(p.client, pattern(size))
		done <- err
	}()
	synctest.Wait()
	return done
}

func TestPartsArriveInFewCallsUnlessTheBudgetIsFull(t *testing.T) {
	for _, full := range []bool{false, true} {
		for _, partSize := range []int{100, tlsio.MaxRecord + 1, 600_000} {
			withPair(t, func(t *testing.T, p *pair) {
				p.full = full
				before := p.socket.Received()
				data := pattern(600_000)
				parts := net.Buffers(slices.Collect(slices.Chunk(data, partSize)))
				n, err := tlsio.WriteBuffers(p.client, &parts)
				require.NoError(t, err)
				require.EqualValues(t, len(data), n)
				require.NoError(t, p.client.CloseWrite())
				got, err := io.ReadAll(tlsio.Reader(p.server))
				require.NoError(t, err)
				require.True(t, bytes.Equal(data, got))
				after := p.socket.Received()
				require.Equal(t, full, after.Writes-before.Writes > 4, "%+v", after)
				require.Equal(t, full, after.Reads-before.Reads > 12, "%+v", after)

				_, err = p.server.Write([]byte("a"))
				require.NoError(t, err)
				_, err = p.client.Read(got)
				require.NoError(t, err, "the other direction stays open")
			})
		}
	}
}

func TestAnIdleConnectionHoldsNoBuffer(t *testing.T) {
	for _, room := range []int{3, 5000, 1 << 20} { // 3 splits every header
		withPair(t, func(t *testing.T, p *pair) {
			require.NoError(t, p.socket.SetReadBuffer(room))
			go io.Copy(io.Discard, p.server)
			for _, size := range []int{1, 2 * tlsio.MaxRecord, 10_000} {
				require.NoError(t, <-p.send(size))
				require.Zero(t, p.used.Load())
			}
		})
	}
}

func TestReaderReturnsSeveralRecordsAndCloseDropsTheRest(t *testing.T) {
	withPair(t, func(t *testing.T, p *pair) {
		require.NoError(t, <-p.send(200_000))
		_, err := io.CopyN(io.Discard, p.server, 50_000)
		require.NoError(t, err)
		n, err := tlsio.Reader(p.server).Read(make([]byte, 50_000))
		require.NoError(t, err)
		require.Equal(t, 50_000, n)
		require.NotZero(t, p.used.Load())
		require.NoError(t, tlsio.HangUp(p.server))
		require.Zero(t, p.used.Load())
		_, err = io.ReadAll(p.server)
		require.ErrorIs(t, err, net.ErrClosed)
	})
}

func TestAReadContinuesAfterItsDeadline(t *testing.T) {
	withPair(t, func(t *testing.T, p *pair) {
		require.NoError(t, <-p.send(400_000))
		first := make([]byte, 50_000)
		_, err := io.ReadFull(p.server, first)
		require.NoError(t, err)
		require.NoError(t, p.server.SetReadDeadline(time.Now()))
		second, err := io.ReadAll(tlsio.Reader(p.server))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.NoError(t, p.server.SetReadDeadline(time.Time{}))
		require.NoError(t, p.client.Close())
		third, err := io.ReadAll(tlsio.Reader(p.server))
		require.NoError(t, err)
		require.True(t, bytes.Equal(pattern(400_000), slices.Concat(first, second, third)))
	})
}

func TestNothingFollowsAWriteThatTimedOut(t *testing.T) {
	withPair(t, func(t *testing.T, p *pair) {
		require.NoError(t, p.socket.SetReadBuffer(100))
		require.NoError(t, p.client.SetWriteDeadline(time.Now().Add(time.Second)))
		require.ErrorIs(t, <-p.send(50_000), os.ErrDeadlineExceeded)
		require.NoError(t, p.socket.SetReadBuffer(1000))
		require.NoError(t, p.client.SetWriteDeadline(time.Time{}))
		require.ErrorIs(t, <-p.send(1), os.ErrDeadlineExceeded)
	})
}

func TestCloseInterruptsAConcurrentWrite(t *testing.T) {
	withPair(t, func(t *testing.T, p *pair) {
		require.NoError(t, p.socket.SetReadBuffer(100))
		done := p.send(400_000)
		require.NotZero(t, p.used.Load())
		require.NoError(t, p.client.Close())
		require.ErrorIs(t, <-done, net.ErrClosed)
	})
}

// closingSocket stays readable, like a socket whose Close has not taken effect yet.
type closingSocket struct{ net.Conn }

func (closingSocket) Close() error { return nil }

func TestAReadThatOverlapsCloseKeepsNoBufferAndIsTheLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		var memory budget
		transport := tlsio.Server(closingSocket{far}, nil, &memory).NetConn()
		record := append([]byte{23, 3, 3, tlsio.MaxRecord >> 8, 0}, pattern(tlsio.MaxRecord)...)
		const first = tlsio.MaxRecord - 100
		go io.ReadFull(transport, make([]byte, first+1))
		_, err := near.Write(record[:first])
		require.NoError(t, err)
		synctest.Wait()
		require.NotZero(t, memory.used.Load())

		require.NoError(t, transport.Close())
		_, err = near.Write(record[first:])
		require.NoError(t, err)
		synctest.Wait()
		require.Zero(t, memory.used.Load())

		require.NoError(t, near.Close())
		_, err = transport.Read(record)
		require.ErrorIs(t, err, net.ErrClosed, "it would otherwise continue after the dropped bytes")
	})
}
