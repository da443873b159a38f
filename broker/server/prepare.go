package server

import (
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// A run is the batch of messages in one publish, and a pass appends all runs that were just read. An idle log has
// closed its files, and must open them again before the next append.

// preparation is a partition whose next append is slow: its log is idle or new, or must start a segment, and that takes
// several flushes. A publish to many such partitions would wait for each in turn, so a pass prepares them concurrently.
type preparation struct {
	part   *broker.Partition
	growth storage.Growth
	batch  *runBatch // nil = no run has arrived for the partition yet; see expectRuns
}

// needsPreparation reports whether appending g to the partition would first have to open its log or start a segment,
// which is slow.
func needsPreparation(part *broker.Partition, g storage.Growth, now int64) bool {
	log := part.Log()
	return log != nil && log.NeedsPreparation(g, now)
}

// findPreparations lists the partitions that storeAll should prepare concurrently. With fewer than two, there are no
// waits to overlap. Call it after the last add, while the caller still owns all connections of the pass. A preparation
// is the work for which an append would wait, such as opening an idle log.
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
	// Once for each topic, also prepare the partitions whose runs are likely to follow.
	expected := make(map[*broker.Topic]bool)
	for _, c := range p.conns {
		if r := c.lastPreparedRun(); r != nil && !expected[r.batch.part.Topic()] {
			expected[r.batch.part.Topic()] = true
			p.expectRuns(c, r, now)
		}
	}
}

// lastPreparedRun returns the last run of the current read whose partition needs a preparation, or nil. expectRuns
// takes it as the model of the runs that may follow.
func (c *conn) lastPreparedRun() *producedRun {
	for i := len(c.runs) - 1; i >= 0; i-- {
		if r := &c.runs[i]; r.batch != nil && r.batch.prepares {
			return r
		}
	}
	return nil
}

// expectRuns prepares partitions before their runs arrive. A large publish to many partitions takes many reads, and
// each read would otherwise wait for its own preparations. So the other partitions of the topic that c has open are
// prepared too, for runs of the same size as like.
//
// An idle log is opened only if the read ended within a frame, which shows that more is coming. Otherwise sparse
// traffic would keep all logs open.
func (p *pass) expectRuns(c *conn, like *producedRun, now int64) {
	g := storage.Growth{Bytes: int64(len(like.run.Bytes)), Records: like.run.Records}
	interrupted := len(c.in.Bytes()) > 0
	for _, d := range c.handles {
		if len(p.preparations) >= partition.MaxPreparations { // more would delay the runs that have arrived
			return
		}
		if d.part == nil || d.part.Topic() != like.batch.part.Topic() || p.find(d.part) != nil {
			continue
		}
		if needsPreparation(d.part, g, now) && (interrupted || !d.part.LogIdle()) {
			p.preparations = append(p.preparations, preparation{part: d.part, growth: g})
		}
	}
}

// storeAll appends and writes all batches of the pass. If several partitions must first open their logs or start
// segments, that is done concurrently beforehand, so that their waits for the disk overlap.
func (p *pass) storeAll() {
	if len(p.preparations) > 1 {
		concurrent.Each(p.preparations, partition.MaxPreparations, p.prepare)
	}
	p.store(p.batches)
}

// prepare appends the runs of r, or only readies its log if they have not arrived yet.
func (p *pass) prepare(r preparation) {
	if r.batch != nil {
		r.batch.part.Preparing(func() { p.appendBatch(r.batch) })
	} else {
		r.part.Prepare(r.growth)
	}
}

// prepareCommit opens the idle logs that a COMMIT will write to. Opening a log waits for the disk, so they are opened
// concurrently.
func prepareCommit(t *broker.Topic, m *protocol.Commit) {
	var idle partition.IdleLogs
	for _, it := range m.Items {
		if p, err := t.Partition(it.Partition); err == nil {
			idle.Add(p.Core)
		}
	}
	idle.Open()
}

// prepareSettles opens the idle logs to which the SETTLEs of the current read will write. Opening a log waits for the
// disk, so they are opened concurrently.
func (c *conn) prepareSettles() {
	var idle partition.IdleLogs
	for _, s := range c.settling {
		idle.Add(s.part.Core)
	}
	idle.Open()
}

// prepareLeases is called before s leases messages. Opening an idle log waits for the disk, and a connection's
// subscriptions lease one after another. So if s has to open its log, the logs of all the connection's queue
// subscriptions with ready messages are opened concurrently.
func (c *conn) prepareLeases(s *subscription) {
	if !partition.LeaseOpensLog(s.queue.consumer) {
		return
	}
	c.out.mu.Lock()
	subs := slices.Collect(maps.Values(c.out.subs))
	c.out.mu.Unlock()
	var idle partition.IdleLogs
	for _, other := range subs {
		if len(idle) < partition.MaxPreparations && other.queue != nil && partition.LeaseOpensLog(other.queue.consumer) {
			idle.Add(other.part.Core)
		}
	}
	idle.Open()
}
