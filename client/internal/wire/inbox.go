package wire

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Piece is a part of a DELIVER run, or another event of a subscription or group membership.
//
// Ownership: its bytes are valid until Inbox.Done or, after Inbox.Hand, until Drop.
type Piece struct {
	chunk *chunk                // the buffer that holds Data; nil = no data
	Data  []byte                // whole frames, which the consumer must Check
	Table []byte                // the lease table, in the first piece of a queue's run; with DeliverStatus, the status
	Sub   uint32                // the subscription's number on the connection
	Via   int                   // position of the connection in its ConnSet; runs of different connections interleave
	Flags protocol.DeliverFlags // they apply after the last byte of the run
	End   uint64                // the partition's end when the broker sent the run
	Last  bool                  // this is the last piece of the run
	Short bool                  // a queue's run ended early, at a damaged frame header
	Join  uint32                // number of the GROUP_JOIN that this responds to; 0 = the piece belongs to a subscription
	Push  []byte                // payload of that response
	Err   error                 // the broker ended the subscription or the membership

	verified int // bytes at the start of Data whose frames passed protocol.CheckStored
}

// verify checks the checksums of the frames in Data, up to the first bad one. The read goroutine calls it when the
// consumer is behind, and Check then skips those frames.
func (p *Piece) verify() {
	for p.verified < len(p.Data) {
		n, err := protocol.CheckStored(p.Data[p.verified:], protocol.MaxDataFrame)
		if err != nil { // the consumer gets the same error from Check
			return
		}
		p.verified += n
	}
}

// Verified reports whether the frame at pos in Data is known to pass Check.
func (p *Piece) Verified(pos int) bool { return pos < p.verified }

// Check is protocol.CheckStored for the frame at pos in Data.
func (p *Piece) Check(pos int) (size int, err error) {
	if p.Verified(pos) {
		return int(protocol.HeaderOf(p.Data[pos:]).FrameSize()), nil
	}
	return protocol.CheckStored(p.Data[pos:], protocol.MaxDataFrame)
}

// pieceCost is the overhead that each piece counts toward the limit, so that empty pieces are bounded too.
const pieceCost = 128 // bytes

// Inbox passes pieces from a connection's reader to the consumer's loop.
//
// Bounds: limit bytes. If a broker sends more than its credit, the connection stops reading.
type Inbox struct {
	// Wake is signaled when there is a new piece or event.
	Wake chan struct{} // capacity 1

	// immutable
	limit int
	room  chan struct{} // capacity 1: signaled when bytes are released

	// guarded by mu
	mu     sync.Mutex
	pieces []Piece
	bytes  int     // the cost of the queued pieces and of those that the consumer has not released
	err    error   // why the connection ended
	conns  []*Conn // the connections of a ConnSet, which end together; nil = there is only one
}

// NewInbox returns an inbox that holds limit bytes.
func NewInbox(limit int) *Inbox {
	return &Inbox{limit: limit, Wake: make(chan struct{}, 1), room: make(chan struct{}, 1)}
}

// cost returns the bytes that the piece counts toward the limit.
func (p *Piece) cost() int { return len(p.Data) + len(p.Table) + len(p.Push) + pieceCost }

// put adds a piece and wakes the consumer. While the inbox is full it blocks the connection's read goroutine, and sets
// waiting, so that the pause in reading is not mistaken for a silent broker. It drops the piece if the connection ends
// meanwhile, which closed signals.
func (b *Inbox) put(p Piece, closed <-chan struct{}, waiting *atomic.Bool) {
	cost := p.cost()
	for {
		b.mu.Lock()
		if b.bytes < b.limit {
			b.bytes += cost
			b.pieces = append(b.pieces, p)
			shared := b.conns != nil && b.bytes < b.limit
			b.mu.Unlock()
			concurrent.Wake(b.Wake)
			if shared { // another connection may wait for room too
				concurrent.Wake(b.room)
			}
			return
		}
		b.mu.Unlock()
		waiting.Store(true)
		select {
		case <-b.room:
			waiting.Store(false)
		case <-closed:
			p.Drop()
			return
		}
	}
}

// addConn records that c, like first, delivers into this inbox, so that a failure of either ends both. If the inbox has
// already failed, c is closed at once.
func (b *Inbox) addConn(first, c *Conn) {
	b.mu.Lock()
	if b.conns == nil {
		b.conns = []*Conn{first}
	}
	b.conns = append(b.conns, c)
	err := b.err
	b.mu.Unlock()
	if err != nil {
		b.fail(err)
	}
}

// allConns returns the connections that addConn recorded.
func (b *Inbox) allConns() []*Conn {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.conns
}

// fail records the first error, closes the set's connections and wakes the consumer.
func (b *Inbox) fail(err error) {
	b.mu.Lock()
	if b.err == nil {
		b.err = err
	}
	conns := b.conns
	b.mu.Unlock()
	for _, c := range conns {
		c.Fail(errSibling)
	}
	concurrent.Wake(b.Wake)
}

// Take returns all queued pieces, and keeps dst as the buffer for later ones. err is set only when the connection has
// ended and no piece is left.
func (b *Inbox) Take(dst []Piece) (pieces []Piece, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	pieces = b.pieces
	b.pieces = dst[:0]
	if len(pieces) == 0 {
		err = b.err
	}
	return pieces, err
}

// Drop releases a piece's buffer without updating the inbox. Use it after Hand, or when the inbox is no longer used.
func (p *Piece) Drop() {
	if p.chunk != nil {
		p.chunk.pool.poison.Release(p.Data)
		p.chunk.release()
	}
	*p = Piece{}
}

// Detach copies the data of a piece after Hand, and releases its buffer.
func (p *Piece) Detach() {
	detached := *p
	detached.chunk, detached.Data = nil, bytes.Clone(p.Data)
	p.Drop()
	*p = detached
}

// Hand transfers a piece to the caller, so that it no longer counts toward the inbox's limit. The caller must bound the
// pieces that it keeps, and Drop them.
func (b *Inbox) Hand(p *Piece) {
	b.mu.Lock()
	b.bytes -= p.cost()
	b.mu.Unlock()
	concurrent.Wake(b.room)
}

// Done releases a consumed piece.
func (b *Inbox) Done(p *Piece) {
	b.mu.Lock()
	b.bytes -= p.cost()
	b.mu.Unlock()
	p.Drop()
	concurrent.Wake(b.room)
}
