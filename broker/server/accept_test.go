package server_test

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// pipes is a listener whose connections are pipes of this process, which have no file
// descriptor, and whose first accepts fail as with a full table of files.
type pipes struct {
	conns    chan net.Conn
	failures atomic.Int32
	once     sync.Once
	closed   chan struct{}
}

func (l *pipes) Accept() (net.Conn, error) {
	if l.failures.Add(-1) >= 0 {
		return nil, &net.OpError{Op: "accept", Net: "tcp", Err: syscall.EMFILE}
	}
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipes) Close() error { l.once.Do(func() { close(l.closed) }); return nil }

func (l *pipes) Addr() net.Addr { return &net.TCPAddr{} }

// Reported elsewhere (nsq#1135): EMFILE ends the accept loop.
func TestAcceptSurvivesEMFILEAndServesPipes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()}) // real files, which sendfile could serve
		l := &pipes{conns: make(chan net.Conn), closed: make(chan struct{})}
		l.failures.Store(4)
		served := make(chan error, 1)
		go func() { served <- b.Server.Serve(l) }()
		near, far := net.Pipe()
		l.conns <- far
		require.Equal(t, uint64(4), stat(b, "accept_errors"))

		p := newPeer(t, near)
		p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		o := p.open("t", 0)
		p.publish(o.Handle, protocol.LevelTopic, "a")
		q := connect(t, b)
		h := q.open("t", 0)
		total := q.load(h.Handle, 2<<20)
		p.subscribe(o.Handle, 1, protocol.Subscribe{From: protocol.At(1), Credit: 1 << 40})
		for got := 0; got < total; {
			got += p.deliver().size
		}
		require.Zero(t, stat(b, "bytes_sendfile"), "without a descriptor the bytes are copied")
		synctest.Wait()
		require.GreaterOrEqual(t, stat(b, "bytes_copied"), uint64(total))
		require.NoError(t, near.Close())
		b.Stop()
		require.True(t, errors.Is(<-served, net.ErrClosed))
	})
}

// tardy is a connection whose reader hears of its end only when it is let go.
type tardy struct {
	net.Conn
	letGo chan struct{}
}

func (c *tardy) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil {
		<-c.letGo
	}
	return n, err
}

func TestTimeoutOfAConnectionIsCountedOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		l := &pipes{conns: make(chan net.Conn), closed: make(chan struct{})}
		served := make(chan error, 1)
		go func() { served <- b.Server.Serve(l) }()
		letGo := make(chan struct{})
		for range 2 { // the first is looked at again until the second is cut
			near, far := net.Pipe()
			l.conns <- &tardy{far, letGo}
			_, err := io.ReadAll(near)
			require.NoError(t, err)
		}
		cut := stat(b, "connections_cut_silent")
		close(letGo)
		b.Stop()
		require.ErrorIs(t, <-served, net.ErrClosed)
		require.Equal(t, uint64(2), cut)
	})
}
