package partition

import (
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage"
)

// MaxPreparations limits the preparations that a broker overlaps. Each takes a thread and a descriptor.
const MaxPreparations = 256

// Preparing runs f, which opens the partition's log or starts a segment. That blocks a thread on the disk, so it first
// waits until fewer than MaxPreparations such calls are running in the broker.
func (p *Core) Preparing(f func()) {
	p.rt.preparing <- struct{}{}
	defer func() { <-p.rt.preparing }()
	f()
}

// Prepare does the slow work that an append of size g would otherwise do first: opening an idle log, or starting a
// segment. A caller that appends to many partitions prepares them concurrently, so that their flushes overlap.
func (p *Core) Prepare(g storage.Growth) {
	if _, err := p.partLog.DurableIndex(); err == nil { // the partition exists, and this node leads it
		p.Preparing(func() { _ = p.log.Prepare(g) }) // an append tries again, and reports the error
	}
}

// LogIdle reports whether the append of a record would first have to open the log.
func (p *Core) LogIdle() bool {
	return p.log != nil && p.log.NeedsPreparation(storage.Growth{}, 0)
}

// IdleLogs collects partitions that are about to get a record each, so that the flushes which open their logs overlap.
type IdleLogs []*Core

// Add adds p if an append would first have to open its log. Other partitions need no preparation.
func (l *IdleLogs) Add(p *Core) {
	if p.LogIdle() {
		*l = append(*l, p)
	}
}

// Open opens the collected logs concurrently, so that the appends which follow do not wait for one flush after another.
// A single log gains nothing from that, and is left to its append.
func (l IdleLogs) Open() {
	if len(l) > 1 {
		concurrent.Each(l, MaxPreparations, func(p *Core) { p.Prepare(storage.Growth{}) })
	}
}

// LeaseOpensLog reports whether the consumer's next lease would first have to open an idle log to append its record.
// That waits for a flush, so a caller with many consumers can open their logs concurrently beforehand.
func LeaseOpensLog(h *Consumer) bool {
	p := h.queue.part
	if !p.LogIdle() {
		return false
	}
	st := p.lockState()
	defer st.Unlock()
	q := h.queue.locked.In(st)
	return !q.removed && q.machine.Ready() > 0
}
