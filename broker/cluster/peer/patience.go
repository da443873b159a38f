package peer

import "sync"

// Numbers of pings. They are counted rather than timed, so that a node that was suspended does not declare the others
// down when it resumes.
const (
	pingsPerTimeout = 4                   // unanswered in a row, after which a node is down
	maxPatience     = 8 * pingsPerTimeout // the same for a node whose answers have been late
	patienceHalved  = 300                 // without a late answer, after which the patience is halved
)

// patience is the failure detector for one node: it decides after how many unanswered pings the node is down. A node
// that answers late is overloaded, and declaring it down would add elections to its load. So the limit grows to three
// times its longest recent delay. A node that stops answering altogether gets no higher limit.
//
// Ownership: safe for concurrent use. The zero value is ready.
type patience struct {
	mu         sync.Mutex
	unanswered int
	extended   int // counts if it exceeds pingsPerTimeout
	age        int // pings since extended was set
}

// connected resets the count of unanswered pings for a new session. An extended limit stays, because the node may still
// be overloaded.
func (p *patience) connected() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unanswered = 0
}

// ping counts a ping that is about to be sent. It returns how many earlier pings are unanswered, and whether the node
// now counts as down. It also halves an extended limit after every patienceHalved pings, so that failures are noticed
// quickly again once the node has recovered.
func (p *patience) ping() (unanswered int, down bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.age++; p.age >= patienceHalved {
		p.extended, p.age = p.extended/2, 0
	}
	p.unanswered++
	return p.unanswered - 1, p.unanswered > max(pingsPerTimeout, p.extended)
}

// limit returns how many pings may be unanswered.
func (p *patience) limit() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(pingsPerTimeout, p.extended)
}

// pong records an answer, which clears the count of unanswered pings. A late answer shows that the node is slow rather
// than dead, so it raises the limit to three times that delay, up to maxPatience.
func (p *patience) pong() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if needed := min(3*p.unanswered, maxPatience); needed > pingsPerTimeout && needed >= p.extended {
		p.extended, p.age = needed, 0
	}
	p.unanswered = 0
}
