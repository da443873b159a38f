package outbox

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// These limits count a row once, although the driver, the relay and the producer each have a copy for some time.
const (
	// The pages of all topics fit into pagesBytes. Their shares add up to a third of that, so that a few topics that
	// get stuck with the large shares of a quieter time still leave room for the others.
	pagesBytes   = 24 << 20
	minPageBytes = 64 << 10
	maxPageBytes = 4 << 20

	// A row that is larger than its topic's share waits in another line, in which it delays no page. One that is larger
	// than this whole limit is alone in it.
	largeRowsBytes = 16 << 20

	// maxRowBytes has room for the largest message in base64.
	maxRowBytes = 72 << 20

	// A producer keeps the buffers of its largest page. Those that do not fit are closed after each round.
	producersBytes = 32 << 20
	producerBytes  = 32 << 10 // without buffers

	// skippedRowsLimit is maxSkipped for all topics together.
	skippedRowsLimit = 10 * maxSkipped

	rowOverhead = 512 // bytes, in addition to its message
)

// memory is what the topics of a relay share.
type memory struct {
	pages, largeRows, producers, skippedRows *budget

	sharers atomic.Int64 // the topics that have a share of pages or wait for one
}

func newMemory() *memory {
	return &memory{
		pages: newBudget(pagesBytes), largeRows: newBudget(largeRowsBytes),
		producers: newBudget(producersBytes), skippedRows: newBudget(skippedRowsLimit),
	}
}

// room is the memory for one page.
type room struct {
	bytes   int64 // the limit of the page
	needed  int64 // set by a read whose first row does not fit
	partial bool  // set by a read that may have left rows behind

	memory *memory
	held   holding
}

// reserve waits for room for a page of up to most bytes, or for one row that needs more.
func (m *memory) reserve(ctx context.Context, most, needed int64) (*room, error) {
	share := min(max(pagesBytes/3/m.sharers.Add(1), minPageBytes), most)
	r := &room{bytes: share, memory: m, held: holding{budget: m.pages}}
	if needed > share {
		r.bytes, r.held.budget = needed, m.largeRows
	}
	if err := r.held.await(ctx, min(r.bytes, largeRowsBytes)); err != nil {
		r.release()
		return nil, err
	}
	return r, nil
}

func (r *room) release() {
	r.held.resize(0)
	r.memory.sharers.Add(-1)
}

// cost is how a row counts against the limits. readRows computes the same in SQL.
func (r *row) cost() int64 {
	if r.size > maxRowBytes {
		return rowOverhead
	}
	return rowOverhead + r.size
}

func costOf(page []row) (bytes int64) {
	for i := range page {
		bytes += page[i].cost()
	}
	return bytes
}

// producerMemory accounts for the buffers that a topic's producer keeps.
type producerMemory struct {
	holding
	neededAt time.Time // when a page last used much of them
}

// keep reports whether the producer may be kept after a page of so many bytes.
func (p *producerMemory) keep(page int64) bool {
	needed := producerBytes + page
	if needed > p.amount/4 {
		p.neededAt = time.Now()
	}
	oversized := time.Since(p.neededAt) > idleTopic
	return !oversized && p.resize(max(p.amount, needed))
}

// budget is an amount that goroutines share.
type budget struct {
	line  chan struct{} // capacity 1: held by the first of those that wait
	freed chan struct{} // capacity 1

	mu   sync.Mutex
	free int64 // guarded by mu
}

func newBudget(amount int64) *budget {
	return &budget{line: make(chan struct{}, 1), freed: make(chan struct{}, 1), free: amount}
}

// holding is one goroutine's part of a budget.
type holding struct {
	budget *budget
	amount int64
}

// resize changes the part, unless the budget lacks the difference.
func (h *holding) resize(amount int64) bool {
	b := h.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	more := amount - h.amount
	if more > b.free {
		return false
	}
	b.free -= more
	h.amount = amount
	if more < 0 {
		concurrent.Wake(b.freed)
	}
	return true
}

// await is resize that waits, in the order of arrival.
func (h *holding) await(ctx context.Context, amount int64) error {
	select {
	case h.budget.line <- struct{}{}:
		defer func() { <-h.budget.line }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for !h.resize(amount) {
		select {
		case <-h.budget.freed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
