package forward

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// maxDialing bounds the links to one node that are in their handshake.
	maxDialing = 16
	// maxDialWait bounds the wait for a turn. It is below the default timeout of a client's request.
	maxDialWait = 8 * time.Second
	// dialRoundTrips covers the handshakes of TCP, TLS and the nodes, with a margin.
	dialRoundTrips = 6
)

// dialQueues open links a few at a time, so that a burst of clients does not make all handshakes late. The zero value is
// ready, and is safe for concurrent use.
type dialQueues struct {
	mu     sync.Mutex
	byNode map[uint64]*dialQueue // only nodes that are being dialed
}

type dialQueue struct {
	turns chan struct{} // an element for each running dial

	// guarded by dialQueues.mu
	dials     int       // waiting or running
	connected time.Time // when a dial last succeeded
	measured  time.Time // when the last measurement of roundTrip began
	roundTrip time.Duration
}

// dial opens a link in its turn. It gives up when no link to the node has opened for Patience, or for
// dialRoundTrips if that is longer. So a node that is only slow or distant is waited for, and one that is cut off is not.
//
// Errors: THROTTLED after maxDialWait without a turn; those of Cluster.Dial and of the context.
func (d *dialQueues) dial(ctx context.Context, c Cluster, node uint64) (nc net.Conn, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	q := d.join(node)
	defer func() { d.leave(node, err == nil) }()
	go d.cancelIfStalled(ctx, q, cancel)
	// If the dial is slow, measure the round trip to the node, since a distant node gets more time.
	defer time.AfterFunc(Patience/4, func() { d.measure(ctx, q, c, node) }).Stop()

	select {
	case q.turns <- struct{}{}:
		defer func() { <-q.turns }()
		nc, err = c.Dial(ctx, node)
	case <-time.After(maxDialWait):
		err = &protocol.Error{Code: protocol.Throttled, Detail: fmt.Sprintf("the cluster is overloaded: too many clients are waiting to be forwarded to node %016x", node)}
	case <-ctx.Done():
	}
	if nc == nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return nc, err
}

// measure measures the round trip to a node whose dials are slow, so that cancelIfStalled gives a distant node more
// time. All dials to the node share the result, so it measures at most once per Patience.
func (d *dialQueues) measure(ctx context.Context, q *dialQueue, c Cluster, node uint64) {
	d.mu.Lock()
	due := time.Since(q.measured) >= Patience
	if due {
		q.measured = time.Now()
	}
	d.mu.Unlock()
	if !due {
		return
	}
	if took, err := c.RoundTrip(ctx, node); err == nil { // a silent node gets no more time
		d.mu.Lock()
		defer d.mu.Unlock()
		q.roundTrip = took
	}
}

// cancelIfStalled cancels a dial once no link to its node has opened for Patience, or for dialRoundTrips round trips if
// that is longer. It returns early when ctx ends.
func (d *dialQueues) cancelIfStalled(ctx context.Context, q *dialQueue, cancel context.CancelCauseFunc) {
	began, limit := time.Now(), Patience
	for left := limit; left > 0; {
		if concurrent.Sleep(ctx, left) != nil {
			return
		}
		d.mu.Lock()
		limit = max(Patience, dialRoundTrips*q.roundTrip)
		left = limit - min(time.Since(began), time.Since(q.connected))
		d.mu.Unlock()
	}
	cancel(fmt.Errorf("no connection opened for %s: %w", limit, context.DeadlineExceeded))
}

// join counts a dial to a node, and returns that node's queue. The caller must call leave.
func (d *dialQueues) join(node uint64) *dialQueue {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byNode == nil {
		d.byNode = map[uint64]*dialQueue{}
	}
	q := d.byNode[node]
	if q == nil {
		q = &dialQueue{turns: make(chan struct{}, maxDialing)}
		d.byNode[node] = q
	}
	q.dials++
	return q
}

// leave ends a dial that join has counted, and drops the node's queue after the last one. A success is recorded,
// because it shows the other dials to that node that waiting is worthwhile.
func (d *dialQueues) leave(node uint64, connected bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	q := d.byNode[node]
	if connected {
		q.connected = time.Now()
	}
	q.dials--
	if q.dials == 0 {
		delete(d.byNode, node)
	}
}

// Backlog reports whether connections are queueing to be opened to some node that does accept them. That means
// overload, as opposed to a node that is down.
func (r *Router) Backlog() bool {
	r.dials.mu.Lock()
	defer r.dials.mu.Unlock()
	for _, q := range r.dials.byNode {
		if q.dials > maxDialing && time.Since(q.connected) < Patience {
			return true
		}
	}
	return false
}
