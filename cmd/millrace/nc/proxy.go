package nc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
)

// The code in proxy*.go is a proxy that shows the traffic between clients and a broker, and injects faults.

// maxProxied bounds the clients at one time; further ones wait in the kernel.
const maxProxied = 1024

const proxyReadBytes = 32 << 10

// ProxyEvent is one step of a connection.
//
// Ownership: Bytes are valid during the call.
type ProxyEvent struct {
	session.Chunk
	At time.Time
}

// ProxyOptions configure a tap.
type ProxyOptions struct {
	To     string
	Faults ProxyFaults

	// Observe is called for every event, in order and from one goroutine at a time. It sees bytes after the faults and
	// before they are forwarded. Its first error ends the tap.
	Observe func(ProxyEvent) error
}

// proxy is a running tap.
type proxy struct {
	o      ProxyOptions
	cancel context.CancelCauseFunc

	// mu keeps events in order; it is held over Observe, which prints and writes a file, never over a socket.
	mu sync.Mutex
}

// ServeProxy accepts connections of l and forwards them until ctx ends, then closes l and all of them.
//
// Errors: those of Observe and of the listener; the end of ctx is not an error.
func ServeProxy(ctx context.Context, l net.Listener, o ProxyOptions) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	p := &proxy{o: o, cancel: cancel}
	stop := context.AfterFunc(ctx, func() { _ = l.Close() }) // ends Accept
	defer stop()
	room := make(chan struct{}, maxProxied)
	var forwards sync.WaitGroup
	defer forwards.Wait()
	for id := uint32(1); ; id++ {
		room <- struct{}{}
		client, err := l.Accept()
		if err != nil {
			cause := context.Cause(ctx)
			if cause == nil {
				cancel(err)
				return err
			}
			if errors.Is(cause, context.Canceled) || errors.Is(cause, context.DeadlineExceeded) {
				return nil
			}
			return cause
		}
		forwards.Go(func() {
			p.forward(ctx, id, client)
			<-room
		})
	}
}

// emit passes an event to Observe.
func (p *proxy) emit(kind session.Kind, connection uint32, b []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := ProxyEvent{session.Chunk{Kind: kind, Connection: connection, Bytes: b}, time.Now()}
	if err := p.o.Observe(e); err != nil {
		p.cancel(err)
	}
}

// forward connects a client to the broker, and copies both directions until they have ended, reporting each step under
// the connection's id. If the broker cannot be reached, that is reported as a fault. If the broker's direction ends
// because the client is gone or the tap stops, the client's close is reported first, so that a replay does not wait for
// the broker to close.
func (p *proxy) forward(ctx context.Context, id uint32, client net.Conn) {
	p.emit(session.Opened, id, nil)
	broker, err := netutil.Dialer{}.DialContext(ctx, "tcp", p.o.To)
	if err != nil {
		if ctx.Err() != nil {
			p.emit(session.ClientClosed, id, nil)
		} else {
			p.emit(session.Fault, id, []byte(err.Error()))
		}
		p.emit(session.BrokerClosed, id, nil)
		_ = client.Close() // nothing was written to it
		return
	}
	stop := context.AfterFunc(ctx, func() {
		_ = client.Close() // both ends of the forward see it
		_ = broker.Close() // the same
	})
	var both sync.WaitGroup
	clientEnded := make(chan struct{})
	both.Go(func() {
		p.pump(ctx, id, broker, client, false, func(writeFailed bool) {
			if writeFailed || ctx.Err() != nil { // the broker did not close the connection, so a replay must not wait for that
				abort(client)
				abort(broker)
				<-clientEnded
			}
			p.emit(session.BrokerClosed, id, nil)
		})
	})
	p.pump(ctx, id, client, broker, true, func(bool) { p.emit(session.ClientClosed, id, nil) })
	close(clientEnded)
	both.Wait()
	stop()
	_ = client.Close() // both directions have ended
	_ = broker.Close() // the same
}

// pump copies one direction of a connection, injecting its faults and reporting each event. client says that it is the
// direction from the client. When the direction ends, pump calls closed, and passes the end on as a half-close, or as a
// reset after an error or a drop.
func (p *proxy) pump(ctx context.Context, id uint32, from, to net.Conn, client bool, closed func(writeFailed bool)) {
	kind, name := session.FromBroker, "broker → client"
	if client {
		kind, name = session.FromClient, "client → broker"
	}
	l := newDirection(&p.o.Faults, id, client)
	b := make([]byte, proxyReadBytes)
	for {
		n, err := from.Read(b)
		part, end, notes := l.inject(b[:n])
		for _, note := range notes {
			p.emit(session.Fault, id, fmt.Appendf(nil, "%s: %s", name, note))
		}
		writeFailed := false
		if part > 0 {
			p.emit(kind, id, b[:part])
			if writeFailed = l.write(ctx, to, b[:part]) != nil; writeFailed {
				end = dropped
			}
		}
		// A read error also ends the direction: EOF like a truncation, and any other error like a drop.
		if err != nil && end == goesOn {
			end = truncated
			if !errors.Is(err, io.EOF) {
				end = dropped
			}
		}
		switch end {
		case goesOn:
			continue
		case dropped:
			closed(writeFailed)
			abort(from)
			abort(to)
		case truncated:
			closed(writeFailed)
			if half, ok := to.(*net.TCPConn); ok {
				_ = half.CloseWrite() // the other direction continues; an error ends it as well
			}
			if err == nil { // discard further input so that the sender does not block
				_, _ = io.Copy(io.Discard, from) // any error ends the direction
			}
		}
		return
	}
}

// abort closes a connection with a TCP reset.
func abort(c net.Conn) {
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // on failure the close is graceful
	}
	_ = c.Close() // by now it may be closed
}

// write sends b in the pieces and with the pauses that the faults ask for.
func (l *direction) write(ctx context.Context, to net.Conn, b []byte) error {
	for len(b) > 0 {
		n := l.size(len(b))
		if d := l.delay(); d > 0 {
			if err := concurrent.Sleep(ctx, d); err != nil {
				return err
			}
		}
		if _, err := to.Write(b[:n]); err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}
