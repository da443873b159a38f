package server

import (
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/base/parallel"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/storage"
)

// maxPreparations limits the preparations that a server overlaps. Each takes a thread and a descriptor.
const maxPreparations = 256

// preparation is a partition whose next append must first wait for several flushes, because its log is idle or new, or
// starts a segment. A pass overlaps these waits.
type preparation struct {
	part   *broker.Partition
	growth storage.Growth
	batch  *runBatch // nil = the partition's runs are only expected
}

func needsPreparation(part *broker.Partition, g storage.Growth, now int64) bool {
	log := partition.Core(part).Log()
	return log != nil && log.NeedsPreparation(g, now)
}

// findPreparations completes a pass. The caller still owns all of its connections.
func (p *pass) findPreparations() {
	if len(p.batches) < 2 {
		return
	}
	now := p.conns[0].server.broker.Now()
	for _, b := range p.batches {
		if b.prepares = needsPreparation(b.part, b.growth, now); b.prepares {
			p.preparations = append(p.preparations, preparation{batch: b})
		}
	}
	if len(p.preparations) < 2 {
		return
	}
	expected := make(map[*broker.Topic]bool)
	for _, c := range p.conns {
		if r := c.interruptedRun(); r != nil && !expected[r.batch.part.Topic()] {
			expected[r.batch.part.Topic()] = true
			p.expectRuns(c, r, now)
		}
	}
}

// interruptedRun returns the last run that needs a preparation, if the read ended within a frame. Otherwise it returns
// nil.
func (c *conn) interruptedRun() *producedRun {
	if len(c.in.Bytes()) == 0 {
		return nil
	}
	for i := len(c.runs) - 1; i >= 0; i-- {
		if r := &c.runs[i]; r.batch != nil && r.batch.prepares {
			return r
		}
	}
	return nil
}

// expectRuns prepares the other partitions of a run's topic that c has open, for similar runs. A large request takes
// many reads, and each of them would otherwise wait for its own preparations.
func (p *pass) expectRuns(c *conn, like *producedRun, now int64) {
	g := storage.Growth{Bytes: int64(len(like.run.Bytes)), Records: like.run.Records}
	for _, d := range c.handles {
		if len(p.preparations) >= maxPreparations { // more would delay the runs that have arrived
			return
		}
		if d.part != nil && d.part.Topic() == like.batch.part.Topic() && p.find(d.part) == nil && needsPreparation(d.part, g, now) {
			p.preparations = append(p.preparations, preparation{part: d.part, growth: g})
		}
	}
}

// storeAll stores all batches, beginning with the preparations.
func (p *pass) storeAll() {
	if len(p.preparations) > 1 {
		parallel.Each(p.preparations, maxPreparations, p.prepare)
	}
	p.store(p.batches)
}

func (p *pass) prepare(r preparation) {
	slots := p.conns[0].server.preparing
	slots <- struct{}{}
	defer func() { <-slots }()
	if r.batch != nil {
		p.appendBatch(r.batch)
	} else if _, err := r.part.DurableIndex(); err == nil { // the partition exists, and this node leads it
		_ = partition.Core(r.part).Log().Prepare(r.growth) // an append tries again, and reports the error
	}
}
