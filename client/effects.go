package client

import (
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// effects is the work that changes under Producer.mu have made necessary, but that must not run under the lock or would
// be wasteful to repeat. Code that holds mu adds to it, and unlock performs it once, however many partitions were
// involved.
type effects struct {
	records, bytes int       // buffer space to release
	writes         []*sender // their connections must write
	calls          []func()  // they may block, or acquire mu
}

// writer is the goroutine that writes a request.
type writer uint8

const (
	byWriter writer = iota // the connection's write goroutine
	byCaller               // the calling goroutine if the connection is idle, which saves a switch of threads
)

// later arranges for unlock to call f, after mu is released. The caller holds mu.
func (p *Producer) later(f func()) { p.due.calls = append(p.due.calls, f) }

// unlock releases mu and performs the collected effects: it returns buffer space, starts writes and calls functions. by
// says which goroutine writes.
func (p *Producer) unlock(by writer) {
	due := &p.due
	if due.records > 0 || due.bytes > 0 {
		p.budget.Give(due.records, due.bytes)
		due.records, due.bytes = 0, 0
		p.announceRoom()
	}
	if len(due.writes)+len(due.calls) == 0 {
		p.mu.Unlock()
		return
	}
	var few [8]*sender
	writes, calls := append(few[:0], due.writes...), due.calls
	clear(due.writes)
	due.writes, due.calls = due.writes[:0], nil
	p.mu.Unlock()
	for _, s := range writes {
		s.conn.Send(s, by == byCaller)
	}
	for _, f := range calls {
		f()
	}
}

// free accounts for a batch or waiting message that has its outcome. Its buffer space is returned at the next unlock.
// epoch is the flush epoch that it was counted in (see Producer.pending), and a Flush that waits for that epoch is
// woken when nothing is left. The caller holds mu.
func (p *Producer) free(records, bytes int, epoch uint32) {
	p.due.records += records
	p.due.bytes += bytes
	if p.pending[epoch]--; p.pending[epoch] == 0 {
		concurrent.Wake(p.idle)
	}
}
