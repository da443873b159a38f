package main

import (
	"context"
	"net"
	"sync"
	"time"
)

// delayedLink is a proxy that delays the bytes to and from a broker. A new connection costs one round trip, as the TCP
// handshake would.
type delayedLink struct {
	roundTrip time.Duration

	mu      sync.Mutex
	proxies map[string]net.Listener // by the broker's address
}

// DialContext connects to addr over the link.
func (l *delayedLink) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	addr, err := l.via(addr)
	if err != nil {
		return nil, err
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// via returns the address that leads to addr over the link.
func (l *delayedLink) via(addr string) (string, error) {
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

func (l *delayedLink) serve(proxy net.Listener, addr string) {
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

// buffer is large and reused, because the proxy shares the CPU with what is measured.
type buffer [256 << 10]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// relay copies one direction, and its end, with the delay.
func (l *delayedLink) relay(from, to net.Conn) {
	type chunk struct {
		due    time.Time
		buffer *buffer
		size   int
	}
	line := make(chan chunk, 1024)
	go func() {
		defer close(line)
		for err := error(nil); err == nil; {
			c := chunk{buffer: buffers.Get().(*buffer)}
			c.size, err = from.Read(c.buffer[:])
			c.due = time.Now().Add(l.roundTrip / 2)
			line <- c
		}
	}()
	for c := range line {
		time.Sleep(time.Until(c.due))
		if _, err := to.Write(c.buffer[:c.size]); err != nil {
			from.Close() // ends the reader
		}
		buffers.Put(c.buffer)
	}
	to.(*net.TCPConn).CloseWrite()
}

// Close stops accepting. Connections end with their client or broker.
func (l *delayedLink) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, proxy := range l.proxies {
		proxy.Close()
	}
}
