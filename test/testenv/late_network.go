package testenv

import (
	"context"
	"net"
	"sync/atomic"
	"time"
)

// DialFunc is the dialer of a client.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// LateAnswers delays what a client receives, and not what it sends. The zero value delays nothing.
type LateAnswers struct {
	until atomic.Int64 // ns since 1970
}

// Hold keeps everything that arrives from now on until d has passed.
func (l *LateAnswers) Hold(d time.Duration) { l.until.Store(time.Now().Add(d).UnixNano()) }

// Dialer returns a dialer whose connections obey Hold.
func (l *LateAnswers) Dialer(dial DialFunc) DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return lateConn{conn, l}, nil
	}
}

type lateConn struct {
	net.Conn
	answers *LateAnswers
}

// Read returns after the hold.
func (c lateConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		time.Sleep(time.Until(time.Unix(0, c.answers.until.Load())))
	}
	return n, err
}
