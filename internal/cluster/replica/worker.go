package replica

import (
	"runtime"
	"sync"
	"time"
)

// Groups run in passes. One worker runs every group that is ready, and then flushes the transport, so that their
// messages share one write to each node. Further workers join only while a pass takes long.
const (
	// workers is how many groups can run at a time. It exceeds the number of processors because a group waits for the
	// disk when it starts a segment.
	workers = 16

	maxPass = 256 // groups

	// passPatience is how long a slow or blocked worker may hold up the groups and messages of its pass.
	passPatience = time.Millisecond
)

func (n *Node) work(a *assignment) {
	for n.queue.await() {
		ran := 0
		for ; ran < maxPass; ran++ {
			g := n.queue.pop()
			if g == nil {
				break
			}
			a.run(g)
		}
		n.cfg.Transport.Flush()
		if ran == maxPass {
			runtime.Gosched() // a long queue must not delay the transport's pings
		}
	}
}

// relieve runs when a pass may have lasted for passPatience.
func (n *Node) relieve() {
	n.cfg.Transport.Flush()
	n.queue.addWorker()
}

// runQueue holds the groups that wait for a worker, each at most once.
type runQueue struct {
	mu         sync.Mutex
	ready      sync.Cond
	head, tail *Group      // linked by Group.next
	workers    int         // that were started
	sleeping   int         // workers that wait for ready and have not been signaled
	timer      *time.Timer // calls Node.relieve; nil in the simulator
	armed      bool        // the timer is running
	closed     bool
}

func (q *runQueue) push(g *Group) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.head == nil:
		q.head, q.tail = g, g
	case g.cfg.OnCommit != nil: // the metadata does not wait for thousands of partitions
		q.head, g.next = g, q.head
	default:
		q.tail.next, q.tail = g, g
	}
	if q.sleeping == q.workers {
		q.wake()
	} else {
		q.arm()
	}
}

func (q *runQueue) wake() {
	if q.sleeping > 0 {
		q.sleeping--
		q.ready.Signal()
	}
}

func (q *runQueue) arm() {
	if !q.armed && !q.closed {
		q.armed = true
		q.timer.Reset(passPatience)
	}
}

// addWorker wakes another worker if groups are waiting.
func (q *runQueue) addWorker() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.armed = false
	if q.head != nil && q.sleeping > 0 {
		q.wake()
		q.arm()
	}
}

// await waits until a group is ready. It returns false once the queue is closed and empty.
func (q *runQueue) await() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.head == nil && !q.closed {
		q.sleeping++
		q.ready.Wait()
	}
	return q.head != nil
}

// pop returns the next group, or nil.
func (q *runQueue) pop() *Group {
	q.mu.Lock()
	defer q.mu.Unlock()
	g := q.head
	if g != nil {
		q.head, g.next = g.next, nil
	}
	return g
}

func (q *runQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.ready.Broadcast()
}
