package netutil

import (
	"container/list"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// The code in handshake*.go lets the new connections of a listener wait until the process has time for them.
//
// If thousands of handshakes ran at once, they would delay the connected clients, and miss their deadlines together. A
// Queue starts them one after the other while a processor is idle, and at a lower rate while none is. A turn is only
// the permission to start, so a peer that stalls afterwards holds up nobody.

const (
	// Grace is how long a connection keeps its place in a full queue after its arrival.
	HandshakeGrace = time.Second
	// turnGrace is the same after its turn. It is longer, because an eviction then wastes work.
	turnGrace = 3 * time.Second
	// roomCheck is the interval at which AwaitRoom looks for a free place.
	roomCheck = 10 * time.Millisecond
)

var (
	// ErrOverloaded means that a connection lost its place before its turn.
	ErrOverloaded = errors.New("overloaded: too many connections are waiting to log in")
	// ErrAbandoned means that the peer disconnected before its turn.
	ErrHandshakeAbandoned = errors.New("the peer left while it waited for its handshake")
)

// HandshakeQueue holds the connections of a listener that have not logged in. It is safe for concurrent use. Its fields must
// not change after the first use.
type HandshakeQueue struct {
	Limit   int           // connections; must be positive
	MaxWait time.Duration // for a turn; 0 = no limit

	// Backlog reports whether earlier logins have left work that waits for another process. It may be nil.
	Backlog func() bool

	// Busy reports whether the process has other work, for tests. With nil, sockets wait for the Go scheduler, and
	// connections in memory never wait.
	Busy func() bool

	mu         sync.Mutex
	arrived    list.List // of *Ticket: those that have had no turn, ordered by since
	started    list.List // the others, likewise
	waiting    list.List // the tickets that are in Wait, the oldest first
	pacing     bool      // the goroutine of pace is running
	lastSource netip.Prefix
	refused    uint64
}

// HandshakeTicket is the place of one connection in a Queue.
type HandshakeTicket struct {
	queue  *HandshakeQueue
	conn   net.Conn
	source netip.Prefix
	evict  func()

	// guarded by the queue's mu
	since     time.Time     // its arrival, and then its last turn
	keptUntil time.Time     // the end of its grace
	element   *list.Element // in arrived or started; nil after Leave or eviction
	waiter    *list.Element // in waiting; nil outside Wait
	asked     time.Time     // when Wait began
	turn      chan error    // ends Wait
	needsPeer bool          // the turn is useless once the peer has stopped sending
}

// AwaitRoom waits until Enter would not evict a connection within its Grace, or ctx ends. An accept loop calls it
// before Enter. Further connections then stay in the kernel's backlog, which costs less than their retries would.
func (q *HandshakeQueue) AwaitRoom(ctx context.Context) {
	for !q.hasRoom() {
		if concurrent.Sleep(ctx, roomCheck) != nil {
			return
		}
	}
}

// hasRoom reports whether a new connection can enter without harm: the queue is not full, or the connection that it
// would replace has used up its grace period.
func (q *HandshakeQueue) hasRoom() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	victim := q.victim()
	return victim == nil || !time.Now().Before(victim.keptUntil)
}

// victim returns the connection that a new one would replace, or nil if the queue is not full. That is the one whose
// grace period ends first, among the oldest that has had no turn and the oldest that has. mu is held.
func (q *HandshakeQueue) victim() (first *HandshakeTicket) {
	if q.arrived.Len()+q.started.Len() < q.Limit {
		return nil
	}
	for _, e := range []*list.Element{q.arrived.Front(), q.started.Front()} {
		if e != nil && (first == nil || ticketAt(e).keptUntil.Before(first.keptUntil)) {
			first = ticketAt(e)
		}
	}
	return first
}

// Enter adds a connection. The caller must call Leave.
//
// In a full queue it replaces the oldest, so that peers that never log in cannot keep others out. If that one is in
// Wait, it gets ErrOverloaded. Otherwise its evict is called, which must close the connection without blocking.
func (q *HandshakeQueue) Enter(conn net.Conn, evict func()) *HandshakeTicket {
	t := &HandshakeTicket{queue: q, conn: conn, source: sourceOf(conn), evict: evict}
	if idle := q.add(t); idle != nil {
		idle.evict()
	}
	return t
}

// add puts t in the queue. In a full queue it replaces another ticket, and returns that one for the caller to evict
// without the lock. A replaced ticket that is in Wait is woken with an error instead.
func (q *HandshakeQueue) add(t *HandshakeTicket) *HandshakeTicket {
	q.mu.Lock()
	defer q.mu.Unlock()
	oldest := q.victim()
	t.moveTo(&q.arrived, HandshakeGrace)
	if oldest == nil {
		return nil
	}
	q.refused++
	oldest.vacate()
	if oldest.waiter == nil {
		return oldest
	}
	oldest.wake(ErrOverloaded)
	return nil
}

// Stats returns how many connections wait for a turn, and how many have been evicted or have exceeded MaxWait.
func (q *HandshakeQueue) Stats() (waiting int, refused uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting.Len(), q.refused
}

// Wait returns when the connection may start an expensive step. Call it once the input for that step has arrived.
// After an error the caller must close the connection.
//
// Errors: ErrOverloaded; net.ErrClosed after Leave; that of ctx.
func (t *HandshakeTicket) Wait(ctx context.Context) error { return t.wait(ctx, false) }

// wait implements Wait. With needsPeer, the wait ends with ErrAbandoned if the peer has hung up, because a TLS
// handshake could not be completed then. A connection in memory does not wait, except in tests that set Busy.
func (t *HandshakeTicket) wait(ctx context.Context, needsPeer bool) error {
	if t.queue.Busy == nil && socketOf(t.conn) == nil {
		return nil
	}
	select {
	case err := <-t.enqueue(needsPeer):
		return err
	case <-ctx.Done():
		t.Leave()
		return ctx.Err()
	}
}

// enqueue adds the connection to those that wait for a turn, and starts the goroutine that gives out turns if it is not
// running. It returns the channel that gets the result. A ticket that has left or was evicted gets net.ErrClosed at
// once.
func (t *HandshakeTicket) enqueue(needsPeer bool) <-chan error {
	q := t.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	t.turn = make(chan error, 1)
	if t.element == nil {
		t.turn <- net.ErrClosed
		return t.turn
	}
	t.needsPeer = needsPeer
	t.asked = time.Now()
	t.waiter = q.waiting.PushBack(t)
	if !q.pacing {
		q.pacing = true
		go q.pace()
	}
	return t.turn
}

// Elapsed returns the time that counts against the connection's deadline: since its last turn, or else since its
// arrival. It is 0 during Wait.
func (t *HandshakeTicket) Elapsed() time.Duration {
	t.queue.mu.Lock()
	defer t.queue.mu.Unlock()
	if t.waiter != nil {
		return 0
	}
	return time.Since(t.since)
}

// Leave frees the place of a connection that has logged in or ended. It may be repeated, and t may be nil.
func (t *HandshakeTicket) Leave() {
	if t == nil {
		return
	}
	t.queue.mu.Lock()
	defer t.queue.mu.Unlock()
	t.vacate()
	if t.waiter != nil {
		t.wake(net.ErrClosed)
	}
}

// moveTo puts the ticket at the end of one of the queue's lists, arrived or started, and protects it from eviction for
// grace from now. The queue's mu is held.
func (t *HandshakeTicket) moveTo(l *list.List, grace time.Duration) {
	t.vacate()
	t.element = l.PushBack(t)
	t.since = time.Now()
	t.keptUntil = t.since.Add(grace)
}

// vacate frees the ticket's place. The queue's mu is held.
func (t *HandshakeTicket) vacate() {
	if t.element != nil {
		t.queue.arrived.Remove(t.element) // a list ignores an element of another
		t.queue.started.Remove(t.element)
		t.element = nil
	}
}

// wake makes Wait return err. The queue's mu is held.
func (t *HandshakeTicket) wake(err error) {
	t.queue.waiting.Remove(t.waiter)
	t.turn <- err
	t.waiter, t.turn = nil, nil
}

func ticketAt(e *list.Element) *HandshakeTicket { return e.Value.(*HandshakeTicket) }

// sourceOf identifies the peer's host: its IPv4 address, or its IPv6 network. The queue alternates between sources, so
// that one host cannot take every turn.
func sourceOf(conn net.Conn) netip.Prefix {
	tcp, ok := conn.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return netip.Prefix{}
	}
	addr := tcp.AddrPort().Addr().Unmap()
	return netip.PrefixFrom(addr, min(addr.BitLen(), 64)).Masked()
}
