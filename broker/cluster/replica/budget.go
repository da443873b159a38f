package replica

import (
	"context"
	"encoding/binary"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

const (
	// catchUpWindow bounds the bytes of old frames that are on their way to one node, over all groups. They share a
	// connection with live frames, which must neither wait long nor find its queue full.
	catchUpWindow = 16 << 20

	// permitBytes is the approximate size of a piece. Live frames on the same disk have to wait for a piece's flush.
	permitBytes = 256 << 10

	// minPermit is the least that a permit takes of the window, which bounds their number.
	minPermit = 64 << 10

	// With an adaptive rate, one reservation covers at least this much time, so that its round trip does not limit the rate.
	reservationTime = 5 * time.Millisecond
)

// permit allows a leader to send one piece of old frames to a follower that is catching up. Permits keep such copying
// within the receiving node's copy rate, so that it does not slow down live traffic.
type permit struct {
	group *Group
	size  int64

	granted bool // guarded by the budget's mu
	gone    bool // likewise; released before it was granted

	// owned by the group's worker
	first, last uint64    // indexes of the piece
	end         uint64    // of the log at the time of the request
	expires     uint64    // tick; 0 until the group has seen that the permit is granted
	sentAt      time.Time // set with expires
}

// sendBudget grants the permits for one node, in the order of their requests. The balance comes from reservations at
// that node, which applies its copy rate to all senders together, and from live frames that were held back: a backlog
// therefore shrinks at the copy rate, whatever the live load is.
//
// Ownership: safe for concurrent use.
type sendBudget struct {
	n  *Node
	to meta.NodeID

	mu        sync.Mutex
	waiting   []*permit
	wanted    int64 // bytes of the waiting permits
	balance   int64
	inFlight  int64
	reserving bool

	adaptiveRate uint64 // of the other node, as of its last reply; 0 = its rate is fixed
	delays       delayMeter
	congestion   congestion // not reported yet
}

// budget returns the budget of what this node sends to another.
func (n *Node) budget(to meta.NodeID) *sendBudget {
	b, _ := n.copy.budgets.LoadOrStore(to, &sendBudget{n: n, to: to})
	return b.(*sendBudget)
}

// request queues a permit to send one piece of old frames. When the permit is granted, which may be at once, its group
// is scheduled to run and sends the piece.
func (b *sendBudget) request(p *permit) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting, b.wanted = append(b.waiting, p), b.wanted+p.size
	b.grant()
}

func (b *sendBudget) granted(p *permit) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return p.granted
}

// release ends permits. A granted permit frees its share of the window of bytes in flight. One that still waits is only
// marked as gone, and grant drops it from the queue. Either may let the next permits be granted.
func (b *sendBudget) release(permits []*permit) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range permits {
		if p.granted {
			b.inFlight -= max(p.size, minPermit)
		} else {
			p.gone, b.wanted = true, b.wanted-p.size
		}
	}
	b.grant()
}

// acknowledged records the time from sending a piece until the other node had stored it. A rising delay shows
// congestion, which the next reservation reports.
func (b *sendBudget) acknowledged(p *permit) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.congestion = max(b.congestion, b.delays.add(now, now.Sub(p.sentAt)))
}

// credit adds to the balance the size of live frames that a follower did not get because it is catching up. Without
// that, a live load above the copy rate would keep the follower behind forever.
func (b *sendBudget) credit(size int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.balance = max(b.balance, min(b.balance+size, b.wanted+catchUpWindow))
	b.grant()
}

// grant grants waiting permits in order, as far as the window and the balance allow. If the balance is too low for the
// next permit, it reserves more at the other node. The caller holds mu.
func (b *sendBudget) grant() {
	for ; len(b.waiting) > 0 && (b.waiting[0].gone || b.inFlight < catchUpWindow); b.waiting[0], b.waiting = nil, b.waiting[1:] {
		p := b.waiting[0]
		if p.gone { // it was released before it was granted
			continue
		}
		if p.size > b.balance {
			// One reservation covers several small permits, which saves calls.
			b.reserve(max(p.size, min(b.wanted, permitBytes)) - b.balance)
			return
		}
		p.granted = true
		// A permit takes at least minPermit of the window, which bounds the number of permits.
		b.balance, b.wanted, b.inFlight = b.balance-p.size, b.wanted-p.size, b.inFlight+max(p.size, minPermit)
		p.group.poll()
	}
}

// reserve asks the other node for permission to send at least size more bytes, unless a request is in progress. That
// node answers when its copy rate allows, and the bytes are then added to the balance. They are added after a failed
// call too, since a node that is down receives nothing. If the other node's rate is
// adaptive, the request also reports congestion. The caller holds mu.
func (b *sendBudget) reserve(size int64) {
	if b.reserving {
		return
	}
	b.reserving = true
	size = max(size, min(int64(float64(b.adaptiveRate)*reservationTime.Seconds()), catchUpWindow))
	request := binary.BigEndian.AppendUint32(nil, uint32(size))
	if b.adaptiveRate != 0 {
		request = append(request, byte(b.congestion))
	}
	b.congestion = congestionUnknown
	b.n.spawn(func() {
		ctx, cancel := context.WithTimeout(context.Background(), fileCallTimeout)
		defer cancel()
		reply, _ := b.n.cfg.Transport.Call(ctx, b.to, nodeop.Reserve, request) // if the node is down, nothing is sent to it anyway
		b.mu.Lock()
		defer b.mu.Unlock()
		b.adaptiveRate = 0
		if len(reply) == 8 {
			b.adaptiveRate = binary.BigEndian.Uint64(reply)
		}
		b.reserving, b.balance = false, b.balance+size
		b.grant()
	})
}

// ServeReserve answers a nodeop.Reserve call once this node's copy rate allows the caller to send the requested bytes.
//
//	request: bytes u32 | congestion u8, only after a reply that was not empty
//	reply:   bytes per second u64 if the rate is adaptive; otherwise empty
func (n *Node) ServeReserve(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	if len(request) != 4 && len(request) != 5 {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "malformed reservation of copy rate"}
	}
	p := &n.copy.pacer
	if len(request) == 5 {
		p.adapt(time.Now(), congestion(request[4]))
	}
	if err := n.PaceCopy(ctx, int(binary.BigEndian.Uint32(request))); err != nil || !p.adaptive {
		return nil, err
	}
	return binary.BigEndian.AppendUint64(nil, uint64(p.limit(time.Now()))), nil
}
