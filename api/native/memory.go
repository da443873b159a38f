package native

import (
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/protocol"
)

// Counted is a connection whose link counts against a budget.
type Counted interface{ Clients() *clientmem.Budget }

// linkMemory is what a link counts against the budget for clients.
type linkMemory struct {
	budget  *clientmem.Budget // nil = it is not counted
	idle    int64             // bytes without handles and subscriptions
	counted int64
}

// countIn makes the link count against a budget until it ends.
func (l *sharedLink) countIn(budget *clientmem.Budget) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.memory = linkMemory{budget: budget, idle: clientmem.Link + clientmem.OfTransport(l.conn)}
	l.recount()
}

// recount updates the link's memory in the budget. Call it after each change of the link's handles or subscriptions,
// and when the link ends; mu is held.
func (l *sharedLink) recount() {
	m := &l.memory
	if m.budget == nil {
		return
	}
	var bytes int64
	if l.err == nil {
		bytes = m.idle + int64(len(l.byID))*clientmem.LinkHandle + int64(len(l.subs))*clientmem.LinkSubscription
	}
	m.budget.Add(bytes - m.counted)
	m.counted = bytes
}

// admitHandle is called before a client opens another partition. It returns an error if the broker's memory for clients
// has no room for the handle. A connection that is not counted has no limit.
func (l *sharedLink) admitHandle() error {
	if l.memory.budget == nil {
		return nil
	}
	return l.memory.budget.Admit(clientmem.Connected)
}

// smallDelivery is the size up to which a delivery is allocated without Inbox.Reserve.
const smallDelivery = 64 << 10

// reserve asks the subscriber for the memory of a large delivery before its frames are read, and reports whether they
// may be allocated. After a refusal the delivery carries the error instead of its frames. Small deliveries, and inboxes
// without Reserve, need no permission.
func (d *Delivery) reserve() bool {
	reserve := d.Sub.Inbox.Reserve
	if reserve == nil || d.Size <= smallDelivery {
		return true
	}
	if d.Err = reserve(d.Size); d.Err != nil {
		return false
	}
	d.Reserved = d.Size
	return true
}

// sendRun queues a publish: its header h and its frames. Small frames are copied, as by send. Large ones are written
// from where they are, behind what is already queued, so the caller must never change them. mu is held, and the
// connection has not ended.
func (l *sharedLink) sendRun(h *protocol.Header, frames []byte) {
	if len(frames) <= maxSpare {
		l.send(h, frames)
		return
	}
	l.ahead = append(l.ahead, append(l.out, h[:]...), frames)
	l.out = nil
	if !l.flushing {
		l.flushing = true
		l.running.Go(l.write)
	}
}
