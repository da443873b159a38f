package replica

import (
	"runtime"
	"sync"
	"time"
)

// Groups run in rounds. In a round, one worker runs every group that is ready and then flushes the transport, so that
// the groups' messages share one write to each node. Further workers join only while a round takes long.
const (
	// workers is how many groups can run at a time. It exceeds the number of processors because a group can wait for
	// the disk.
	workers = 16
	// spareWorkers is how many more workers can stand in for those that wait while a log is opened or starts a segment.
	spareWorkers = 256

	maxRound = 256 // groups

	// roundPatience is how long a slow or blocked worker may delay the groups and messages of its round.
	roundPatience = time.Millisecond
)

// work is the loop of one worker. It runs rounds until the queue is closed or has too many workers.
func (n *Node) work(a *assignment) {
	for n.queue.await(a) {
		ran := 0
		for ; ran < maxRound; ran++ {
			g := n.queue.pop()
			if g == nil {
				break
			}
			a.run(g)
		}
		n.cfg.Transport.Flush() // the messages of all groups of the round share one write
		if ran == maxRound {
			runtime.Gosched() // a long queue must not delay the transport's pings
		}
	}
}

// startWorker starts another worker goroutine, and reports whether the limit allowed it. Besides Open, a worker calls
// it to get a stand-in before a slow disk operation, and calls runQueue.rejoin afterwards. In the simulator it always
// returns false.
func (n *Node) startWorker() bool {
	q := &n.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	last := len(q.unused) - 1
	if last < 0 {
		return false
	}
	a := q.unused[last]
	q.unused = q.unused[:last]
	n.running.Go(func() { n.work(a) })
	return true
}

// rejoin is called by a worker that started a stand-in before a slow operation, when that operation has ended. There is
// then one worker too many, so the next one that finds no work exits.
func (q *runQueue) rejoin() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.workers++
}

// liveWorkers counts the worker goroutines, including those that are in a slow operation and have a stand-in.
func (n *Node) liveWorkers() int {
	n.queue.mu.Lock()
	defer n.queue.mu.Unlock()
	return len(n.assigned) - len(n.queue.unused)
}

// onSlowRound runs when a round may have lasted for roundPatience. It sends the messages that the round has produced so
// far, and wakes another worker for the groups that still wait.
func (n *Node) onSlowRound() {
	n.cfg.Transport.Flush()
	n.queue.addWorker()
}

// runQueue holds the groups that wait for a worker, each at most once.
type runQueue struct {
	mu         sync.Mutex
	ready      sync.Cond
	head, tail *Group        // linked by Group.next
	workers    int           // that were started, and are not replaced
	unused     []*assignment // one for each worker that can still be started
	sleeping   int           // workers that wait for ready and have not been signaled
	timer      *time.Timer   // calls Node.onSlowRound; nil in the simulator
	armed      bool          // the timer is running
	closed     bool
}

// push queues a group. It wakes a worker only if all are asleep, so that a running round takes the group and their
// messages share a write. The timer adds a worker if that round is slow.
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

// arm starts the timer that wakes another worker if the current round of groups takes longer than roundPatience. It
// does nothing if the timer is running. The caller holds mu.
func (q *runQueue) arm() {
	if !q.armed && !q.closed {
		q.armed = true
		q.timer.Reset(roundPatience)
	}
}

// addWorker is called when the timer for a slow round has fired. If groups are still waiting, it wakes one more worker
// and starts the timer again, so that workers join one at a time while the backlog lasts.
func (q *runQueue) addWorker() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.armed = false
	if q.head != nil && q.sleeping > 0 {
		q.wake()
		q.arm()
	}
}

// await blocks a worker until a group is ready to run. It returns false if the worker should exit: the queue is empty,
// and it is closed or has more workers than needed since a stand-in was started. An extra worker's assignment a is kept
// for the next stand-in.
func (q *runQueue) await(a *assignment) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.head == nil && !q.closed {
		if q.workers > workers {
			q.workers--
			q.unused = append(q.unused, a)
			return false
		}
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
