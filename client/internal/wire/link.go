package wire

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/operation"
	"github.com/millrace-mq/millrace/protocol"
)

// Link is the connection that producers and requests share. It is made anew whenever it ends,
// until Close.
//
// Ownership: safe for concurrent use.
type Link struct {
	// immutable
	peer *Peer
	wg   sync.WaitGroup // the goroutines of keepUp, steer and keepDirect

	// guarded by mu
	mu    sync.Mutex
	conn  *Conn         // nil = not connected
	up    chan struct{} // closed while conn is set
	last  error         // why there is no connection
	lines map[Line]struct{}
	steering
}

// Link connects for the first time; after that the link reconnects by itself.
//
// Errors: those of Connect.
func (p *Peer) Link(ctx context.Context) (*Link, error) {
	c, err := p.Connect(ctx, nil)
	if err != nil {
		return nil, err
	}
	l := &Link{peer: p, up: make(chan struct{}), lines: make(map[Line]struct{})}
	l.wg.Add(1)
	l.attach(c)
	go l.keepUp(c)
	return l, nil
}

// Close ends the link of a peer that was closed.
func (l *Link) Close() {
	l.mu.Lock()
	c := l.conn
	l.mu.Unlock()
	if c != nil {
		c.Fail(ErrClosed)
	}
	l.wg.Wait()
}

// keepUp keeps the shared connection up until Close.
func (l *Link) keepUp(c *Conn) {
	defer l.wg.Done()
	pause := l.peer.NewBackoff()
	for {
		since := l.peer.Now()
		err := c.Join()
		l.abandon(c)
		l.detach(c, err)
		useful := l.peer.BackoffHigh // a connection that lasts so long ends the backoff
		if c.replaceable() {
			useful = min(useful, 2*l.peer.BackoffLow) // the failure of one node says little about the next
		}
		if l.peer.Now()-since > int64(useful) {
			pause.Reset()
		}
		for {
			if l.peer.Life.Err() != nil {
				return
			}
			d := pause.Next()
			l.peer.Report(err, d)
			if !l.peer.Pause(l.peer.Life, d) {
				return
			}
			if c, err = l.peer.Connect(l.peer.Life, nil); err == nil {
				break
			}
			l.mu.Lock()
			if l.last = err; Hopeless(err) { // who waits for a connection need not wait longer
				close(l.up)
				l.up = make(chan struct{})
			}
			l.mu.Unlock()
		}
		l.attach(c)
		if l.peer.Life.Err() != nil { // Close came when there was no connection to end
			c.Fail(ErrClosed)
		}
	}
}

// attach makes c the shared connection.
func (l *Link) attach(c *Conn) {
	l.mu.Lock()
	l.conn, l.last = c, nil
	close(l.up)
	l.startSteering(c)
	lines := l.allLines()
	l.mu.Unlock()
	l.peer.Greeted(c)
	for _, line := range lines {
		line.Rerouted()
	}
}

// detach takes the shared connection away after it was joined.
func (l *Link) detach(c *Conn, err error) {
	l.mu.Lock()
	l.conn, l.last, l.up = nil, err, make(chan struct{})
	lines := l.allLines()
	l.mu.Unlock()
	for _, line := range lines {
		line.Lost(c, err)
	}
}

// allLines lists the lines. With mu.
func (l *Link) allLines() (lines []Line) {
	for line := range l.lines {
		lines = append(lines, line)
	}
	return lines
}

// Add calls Rerouted of a line, now and whenever connections or routes change.
func (l *Link) Add(line Line) {
	l.mu.Lock()
	l.lines[line] = struct{}{}
	l.mu.Unlock()
	line.Rerouted()
}

// Remove ends what Add began.
func (l *Link) Remove(line Line) {
	l.mu.Lock()
	delete(l.lines, line)
	l.mu.Unlock()
}

// Trouble is why there is no connection; nil while there is one.
func (l *Link) Trouble() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last
}

// Conn waits for the shared connection.
//
// Errors: the context's, with what went wrong last; the refusal of a broker that does not let the client in; ErrClosed.
func (l *Link) Conn(ctx context.Context) (*Conn, error) {
	for {
		l.mu.Lock()
		c, up, last := l.conn, l.up, l.last
		l.mu.Unlock()
		if l.peer.Life.Err() != nil {
			return nil, ErrClosed
		}
		if c != nil {
			return c, nil
		}
		if Hopeless(last) {
			return nil, last
		}
		select {
		case <-up:
		case <-l.peer.Life.Done():
			return nil, ErrClosed
		case <-ctx.Done():
			return nil, late(ctx, l.Trouble())
		}
	}
}

// late is the error of a call whose context ended, with what went wrong before.
func late(ctx context.Context, last error) error {
	if last == nil {
		return ctx.Err()
	}
	return fmt.Errorf("%w (last: %w)", ctx.Err(), last)
}

// withDoubt is the error of a request that ended with err, after an attempt that ended with earlier.
func withDoubt(earlier, err error) error {
	if !errors.Is(earlier, protocol.UnknownOutcome) {
		return err
	}
	return fmt.Errorf("%w; then: %w", earlier, err)
}

// changes reports whether a repeatable request has an effect that its caller must know of.
func changes(op protocol.Opcode) bool {
	row := operation.Of(op)
	return row.RepeatableWrite() || row.Audit == operation.Changes || op == protocol.OpSubscriptionCreate
}

// Request asks the broker until it answers, ctx ends or RequestTimeout passes. What may be sent
// again is, after a lost connection or a refusal that says so. flags are those of the opcode.
// The creation of a topic returns NO_SPACE at once, because a full disk usually needs an operator.
//
// Errors: the broker's refusal; UnknownOutcome when the connection ended and a repeat could do harm,
// and beside any other error after an attempt of a repeatable write may have taken effect; those of Conn.
func (l *Link) Request(ctx context.Context, op protocol.Opcode, flags uint16, topic string, payload []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, l.peer.RequestTimeout)
	defer cancel()
	pause := l.peer.NewBackoff()
	var last error
	for {
		c, done, err := l.connFor(ctx, op)
		if err != nil {
			return nil, fmt.Errorf("client: %v: %w", op, withDoubt(last, err))
		}
		k := NewCall()
		k.Flags = flags
		reply, pauseFor, err := c.Start(k, op, 0, topic, payload).Wait(ctx)
		done()
		switch {
		case err == nil:
			return reply, nil
		case ctx.Err() != nil:
			return nil, fmt.Errorf("client: %v: %w", op, late(ctx, last))
		case errors.Is(err, ErrDisconnected) && k.Sent() && !operation.Of(op).Repeatable(flags):
			return nil, fmt.Errorf("client: %v: %w: %w", op, protocol.UnknownOutcome, err)
		case errors.Is(err, ErrDisconnected) && k.Sent() && changes(op):
			err = fmt.Errorf("%w: %w", protocol.UnknownOutcome, err)
		case operation.Of(op).RepeatableWrite() && errors.Is(err, protocol.UnknownOutcome):
		case !Retriable(err), op == protocol.OpTopicCreate && errors.Is(err, protocol.NoSpace):
			return nil, fmt.Errorf("client: %v: %w", op, withDoubt(last, err))
		}
		if !errors.Is(last, protocol.UnknownOutcome) { // a later refusal does not mean that the request had no effect
			last = err
		}
		if !l.peer.Pause(ctx, max(pauseFor, pause.Next())) {
			if l.peer.Life.Err() != nil {
				return nil, withDoubt(last, ErrClosed)
			}
			return nil, fmt.Errorf("client: %v: %w", op, late(ctx, last))
		}
	}
}
