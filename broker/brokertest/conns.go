package brokertest

import (
	"context"
	"io"
	"net"
	"sync"

	"github.com/millrace-mq/millrace/client"

	"github.com/millrace-mq/millrace/broker/server/socket"
)

// Client opens a client that is closed when the test ends, before the broker. It waits up to 15 s for a restarting
// broker, unless options override that. It counts delays and TTLs from the broker's clock, so they keep their length
// after Advance. A client opened in another way needs client.Clock(b.Now) for that.
func (b *Broker) Client(o ...client.Option) *client.Client {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	c, err := client.Open(ctx, b.addr, append([]client.Option{client.Dialer(b.Dial), client.WaitForBroker(patience / 2), client.Clock(b.Now)}, o...)...)
	b.must("open a client", err)
	b.t.Cleanup(func() {
		if err := c.Close(); err != nil {
			b.t.Errorf("brokertest: close client: %v", err)
		}
	})
	return c
}

// Dial connects to the broker over TCP or a pipe, ignoring the address. Client uses it. DropConnAfter does not count
// connections that were opened in another way.
func (b *Broker) Dial(ctx context.Context, _, _ string) (net.Conn, error) {
	b.wire.mu.Lock()
	pipes := b.wire.pipes
	b.wire.mu.Unlock()
	var nc net.Conn
	var err error
	if pipes != nil {
		nc, err = pipes.dial(ctx)
	} else {
		nc, err = b.options.Network.Dial(ctx, b.addr)
	}
	if err != nil {
		return nil, err
	}
	return &counted{Conn: nc, wire: &b.wire}, nil
}

// DropConnections closes all current connections without a GOAWAY, like a network failure. Clients reconnect.
func (b *Broker) DropConnections() { b.wire.drop() }

// DropConnAfter closes a connection of Client or Dial once clients have sent the given number of further bytes, over
// all connections. It closes the one that sent the last byte, usually in the middle of a frame.
func (b *Broker) DropConnAfter(bytes int) { b.wire.up.set(bytes) }

// DropAnswersAfter is DropConnAfter for bytes that the broker sends. With 0 the next response is lost: the request
// has taken effect, but the client cannot know that.
func (b *Broker) DropAnswersAfter(bytes int) { b.wire.down.set(bytes) }

// tcp is the default Network.
type tcp struct{}

func (tcp) Listen(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }

func (tcp) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

// wire is what connections of a broker have in common.
type wire struct {
	up, down budget

	mu    sync.Mutex
	pipes *pipes                // nil = TCP
	conns map[net.Conn]struct{} // the broker's ends, those that are over, too
}

// drop resets every connection, so that clients see a failure and not an orderly close.
func (w *wire) drop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for nc := range w.conns {
		switch nc := nc.(type) {
		case interface{ SetLinger(int) error }:
			_ = nc.SetLinger(0) // fails only if the connection is closed already
		case interface{ Reset() error }:
			_ = nc.Reset() // as above
		}
		nc.Close()
	}
	clear(w.conns)
}

// budget is how many bytes pass before a connection is cut.
type budget struct {
	mu   sync.Mutex
	on   bool
	left int
}

func (b *budget) set(bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.on, b.left = true, max(bytes, 0)
}

// spend takes n bytes and tells how many of them pass; less than n, or over, ends the connection and
// the budget.
func (b *budget) spend(n int) (passed int, over bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.on || n == 0 {
		return n, false
	}
	passed = min(n, b.left)
	b.left -= passed
	over = b.left == 0
	b.on = !over
	return passed, over
}

// counted is the client's end of a connection.
type counted struct {
	net.Conn
	wire *wire
}

func (c *counted) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	n, over := c.wire.down.spend(n)
	if over {
		c.Close()
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

func (c *counted) Write(p []byte) (int, error) {
	n, over := c.wire.up.spend(len(p))
	if !over {
		return c.Conn.Write(p)
	}
	n, err := c.Conn.Write(p[:n])
	c.Close()
	if err == nil {
		err = io.ErrClosedPipe
	}
	return n, err
}

// tracked keeps the connections that a listener accepts.
type tracked struct {
	net.Listener
	wire *wire
}

func (l *tracked) Accept() (net.Conn, error) {
	nc, err := socket.Accept(l.Listener)
	if err == nil {
		l.wire.mu.Lock()
		l.wire.conns[nc] = struct{}{}
		l.wire.mu.Unlock()
	}
	return nc, err
}

// pipes is a listener whose connections are pairs of net.Pipe.
type pipes struct {
	waiting chan net.Conn
	over    chan struct{}
	once    sync.Once
}

func newPipes() *pipes { return &pipes{waiting: make(chan net.Conn), over: make(chan struct{})} }

func (p *pipes) dial(ctx context.Context) (net.Conn, error) {
	ours, theirs := net.Pipe()
	select {
	case p.waiting <- theirs:
		return ours, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-p.over:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case nc := <-p.waiting:
		return nc, nil
	case <-p.over:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	p.once.Do(func() { close(p.over) })
	return nil
}

// Addr is an address for messages.
func (p *pipes) Addr() net.Addr { return pipeAddr{} }

type pipeAddr struct{}

func (pipeAddr) Network() string { return "pipe" }
func (pipeAddr) String() string  { return "pipe:1" }
