package native

import (
	"context"
	"net"

	"github.com/millrace-mq/millrace/protocol"
)

// Conn is one connection to a broker, for a protocol whose clients have connections and log in on them. Unlike a
// Session it never dials again and repeats nothing. It is safe for concurrent use.
type Conn struct{ link *sharedLink }

// Connect takes over nc, and sends HELLO unless nc is Greeted. If the reply has FeatureAuth, AUTH must come next.
func Connect(ctx context.Context, nc net.Conn, client string) (*Conn, error) {
	l, err := newLink(ctx, nc, client, connBuffer)
	if err != nil {
		return nil, err
	}
	return &Conn{l}, nil
}

// Hello returns the broker's reply to HELLO.
func (c *Conn) Hello() *protocol.HelloReply { return &c.link.hello }

// Close ends the connection and everything that waits on it.
func (c *Conn) Close() { c.link.close() }

// Retired is closed when the connection should get no new work: the broker drains, or the connection has ended.
func (c *Conn) Retired() <-chan struct{} { return c.link.retire }

// OnRetire registers f to be called when the connection should get no new work, because the broker drains or the
// connection has ended. If that is already so, f is called at once. f replaces an earlier function, and runs with the
// connection's lock held.
func (c *Conn) OnRetire(f func()) {
	l := c.link
	l.mu.Lock()
	defer l.mu.Unlock()
	l.onRetire = f
	if l.retired {
		f()
	}
}

// Ended is closed when the connection has ended.
func (c *Conn) Ended() <-chan struct{} { return c.link.ended }

// Ask sends a request that names no handle, and returns the payload of its response. m may be nil.
func (c *Conn) Ask(ctx context.Context, op protocol.Opcode, flags uint16, key string, m Message) ([]byte, error) {
	r := newRequest(ctx, op, flags, key, m)
	payload, err := r.attempt(ctx, c.link)
	return payload, r.result(err)
}

// Question is a request that changes nothing and names no handle.
type Question struct {
	Op    protocol.Opcode
	Flags uint16
	Key   string
	Args  Message // may be nil
}

// Answer is the response to a Question, which may not have arrived yet.
type Answer struct{ pending *pending }

// Wait returns the payload of the response.
func (a Answer) Wait(ctx context.Context) ([]byte, error) { return a.pending.wait(ctx) }

// Post sends questions with one write, and does not wait for their answers. The caller makes that write, which saves
// waking a goroutine, so it blocks while the broker reads nothing.
func (c *Conn) Post(questions ...Question) []Answer {
	l, answers := c.link, make([]Answer, len(questions))
	l.mu.Lock()
	writes := !l.flushing
	l.flushing = true
	for i, q := range questions {
		answers[i].pending = &pending{done: make(chan struct{})}
		l.request(l.nextSequence(), q.Op, q.Flags, 0, q.Key, q.Args, answers[i].pending.answer)
	}
	l.mu.Unlock()
	if writes {
		l.write()
	}
	return answers
}

// Follow sends a request that has many responses, such as GROUP_JOIN. each gets them in order, until one is an error or
// stop has returned. It runs with the connection's lock held, so it must not block or call the Conn, and payload is
// valid only during the call.
func (c *Conn) Follow(op protocol.Opcode, flags uint16, key string, m Message, each func(payload []byte, err error)) (stop func()) {
	l := c.link
	l.mu.Lock()
	defer l.mu.Unlock()
	correlation := l.nextSequence()
	var next answer
	next = func(payload []byte, err error) {
		if err == nil {
			l.calls[correlation] = next
		}
		each(payload, err)
	}
	l.request(correlation, op, flags, 0, key, m, next)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.calls, correlation)
	}
}
