package peer

import (
	"bytes"
	"context"
	"net"
	"sync"
	"time"
)

// Linked is a peer whose clients connect over the network.
type Linked interface {
	// SetRoundTrip is called before Start. It delays each direction of every client's connection by half of d.
	SetRoundTrip(d time.Duration)
}

// delayLink is a proxy that delays the bytes to and from a broker. A new connection costs one round trip, as the TCP
// handshake would. The zero value connects directly.
type delayLink struct {
	roundTrip time.Duration

	mu      sync.Mutex
	proxies map[string]net.Listener // by the broker's address
}

// SetRoundTrip implements Linked.
func (l *delayLink) SetRoundTrip(d time.Duration) { l.roundTrip = d }

// Dial connects to addr over the link.
func (l *delayLink) Dial(network, addr string) (net.Conn, error) {
	return l.dialContext(context.Background(), network, addr)
}

func (l *delayLink) dialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	addr, err := l.via(addr)
	if err != nil {
		return nil, err
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// via returns the address that leads to addr over the link.
func (l *delayLink) via(addr string) (string, error) {
	if l.roundTrip == 0 {
		return addr, nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.proxies[addr] == nil {
		proxy, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return "", err
		}
		if l.proxies == nil {
			l.proxies = map[string]net.Listener{}
		}
		l.proxies[addr] = proxy
		go l.serve(proxy, addr)
	}
	return l.proxies[addr].Addr().String(), nil
}

func (l *delayLink) serve(proxy net.Listener, addr string) {
	for {
		near, err := proxy.Accept()
		if err != nil {
			return
		}
		go func() {
			defer near.Close()
			time.Sleep(l.roundTrip)
			far, err := net.Dial("tcp", addr)
			if err != nil {
				return // the client reports the closed connection
			}
			defer far.Close()
			var both sync.WaitGroup
			both.Go(func() { l.relay(near, far) })
			l.relay(far, near)
			both.Wait()
		}()
	}
}

// relay copies one direction, and its end, with the delay.
func (l *delayLink) relay(from, to net.Conn) {
	type chunk struct {
		due   time.Time
		bytes []byte
	}
	line := make(chan chunk, 1024)
	go func() {
		defer close(line)
		buffer := make([]byte, 16<<10)
		for err := error(nil); err == nil; {
			var n int
			n, err = from.Read(buffer)
			line <- chunk{time.Now().Add(l.roundTrip / 2), bytes.Clone(buffer[:n])}
		}
	}()
	for c := range line {
		time.Sleep(time.Until(c.due))
		if _, err := to.Write(c.bytes); err != nil {
			from.Close() // ends the reader
		}
	}
	to.(*net.TCPConn).CloseWrite()
}

// close stops accepting. Connections end with their client or broker.
func (l *delayLink) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, proxy := range l.proxies {
		proxy.Close()
	}
}
