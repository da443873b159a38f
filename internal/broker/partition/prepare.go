package partition

import (
	"github.com/millrace-mq/millrace/internal/base/parallel"
	"github.com/millrace-mq/millrace/storage"
)

// MaxPreparations limits the preparations that a broker overlaps. Each takes a thread and a descriptor.
const MaxPreparations = 256

// Preparing runs f, which prepares the log of p, within MaxPreparations.
func Preparing(p *Partition, f func()) {
	p.rt.preparing <- struct{}{}
	defer func() { <-p.rt.preparing }()
	f()
}

// Prepare opens the log or starts a segment, as an append of that size would.
func Prepare(p *Partition, g storage.Growth) {
	if _, err := p.DurableIndex(); err == nil { // the partition exists, and this node leads it
		Preparing(p, func() { _ = p.log.Prepare(g) }) // an append tries again, and reports the error
	}
}

// LogIdle reports whether the append of a record would first have to open the log.
func LogIdle(p *Partition) bool {
	return p.log != nil && p.log.NeedsPreparation(storage.Growth{}, 0)
}

// IdleLogs collects partitions that are about to get a record each, so that the flushes which open their logs overlap.
type IdleLogs []*Partition

// Add adds p if its log is idle.
func (l *IdleLogs) Add(p *Partition) {
	if LogIdle(p) {
		*l = append(*l, p)
	}
}

// Open opens the logs. A single one is left to its append.
func (l IdleLogs) Open() {
	if len(l) > 1 {
		parallel.Each(l, MaxPreparations, func(p *Partition) { Prepare(p, storage.Growth{}) })
	}
}

// LeaseOpensLog reports whether the consumer has ready messages in a partition whose log is idle.
func LeaseOpensLog(h *Consumer) bool {
	p := h.queue.part
	if !LogIdle(p) {
		return false
	}
	st := p.lockState()
	defer st.Unlock()
	q := h.queue.locked.In(st)
	return !q.removed && q.machine.Ready() > 0
}
