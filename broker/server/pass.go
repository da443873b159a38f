package server

import (
	"runtime"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// manyConnections is the number of open connections at which readers start to share writes.
	manyConnections = 32
	// maxMerged limits an append that merges the runs of several connections, in bytes. A larger one would bypass the
	// journal, and need a flush of its own.
	maxMerged = 32 << 10
)

// pass is one cycle of the publish path: it appends the runs that were just read. Appending each run separately would
// cost a write and a flush for each, so a pass groups the runs by partition and appends all of them before the first
// ack. A reader's pass holds one read of its connection. A publish loop's pass holds one read of every ready
// connection.
//
// Ownership: one goroutine fills it. Any number may then append and write its batches, because a publish loop that
// stalls on one partition gives the connections back to their readers, and each finishes the batches that it needs.
type pass struct {
	conns    []*conn
	batches  []*runBatch                     // one per partition; the elements beyond the slice's length are kept for reuse
	index    map[*broker.Partition]*runBatch // all batches but the first, so that a pass with one partition needs no map
	bytes    int
	capacity int // total capacity of the batches' entries; an oversized pass is not reused

	publishers   int // conns that have a run; the others read nothing, or only a part of one
	preparations []preparation

	replicated bool // the server is a cluster node
	shared     bool // other passes may join the write
	flushes    bool // the pass's owner flushes, so the appends request no flush
}

// runBatch is the runs of a pass for one partition.
type runBatch struct {
	part     *broker.Partition
	entries  []storage.Entry
	searches []*partition.IDSearch // one per entry, nil if it needs none
	sync     bool                  // at least one run must become durable
	growth   storage.Growth
	prepares bool // it is in pass.preparations

	// lock has capacity 1 and guards the fields below until written is set. It is held across disk I/O.
	// It is no mutex, because the virtual time of tests stops while a goroutine waits for one.
	lock             chan struct{}
	outcomes         []partition.Receipt // one per appended entry
	wakeReaders      bool                // the log may have new messages for them; a delayed run has none yet
	written          bool
	writeErr         error
	acksBeforeCommit bool  // in a cluster: replica_ack = leader is in force
	unconfirmed      bool  // in a cluster: a refusal holds only if this node still leads
	unknown          error // in a cluster: why runs that failed may still be committed

	// set before the acks are queued, by a goroutine that has the pass to itself
	durable uint64 // an index that is known to be durable
}

// add adds the connection's verified runs, each to the batch of its partition. Refused runs stay in conn.runs only, so
// that their acks keep their order.
func (p *pass) add(c *conn) {
	p.conns = append(p.conns, c)
	p.replicated = c.cluster != nil
	p.bytes += c.runBytes
	if len(c.runs) > 0 {
		p.publishers++
	}
	for i := range c.runs {
		r := &c.runs[i]
		if r.refused != nil {
			continue
		}
		b := p.batchOf(r.handle.part)
		r.batch, r.entry = b, len(b.entries)
		p.capacity -= cap(b.entries)
		b.entries = append(b.entries, storage.Entry{Run: r.run})
		p.capacity += cap(b.entries)
		b.searches = append(b.searches, b.part.StartIDSearch(&r.run))
		b.growth.Bytes += int64(len(r.run.Bytes))
		b.growth.Records += r.run.Records
		b.sync = b.sync || r.level >= protocol.LevelDurable
	}
}

// find returns the partition's batch, or nil.
func (p *pass) find(part *broker.Partition) *runBatch {
	if len(p.batches) > 0 && p.batches[0].part == part {
		return p.batches[0]
	}
	return p.index[part]
}

// batchOf returns the partition's batch. If there is none, it adds one, reusing a batch from before the last reset if
// it can.
func (p *pass) batchOf(part *broker.Partition) *runBatch {
	if b := p.find(part); b != nil {
		return b
	}
	n := len(p.batches)
	p.batches = slices.Grow(p.batches, 1)[:n+1]
	if p.batches[n] == nil {
		p.batches[n] = &runBatch{lock: make(chan struct{}, 1)}
	}
	b := p.batches[n]
	b.part = part
	// find checks the first batch directly, so a pass with one partition needs no map.
	if n > 0 {
		if p.index == nil {
			p.index = make(map[*broker.Partition]*runBatch)
		}
		p.index[part] = b
	}
	return b
}

// reset empties the pass for reuse. It keeps the batches and their slices, so that the next pass does not allocate, but
// clears them, so that they do not keep read buffers and connections in memory.
func (p *pass) reset() {
	for _, b := range p.batches {
		clear(b.entries)
		clear(b.searches)
		clear(b.outcomes)
		*b = runBatch{entries: b.entries[:0], searches: b.searches[:0], outcomes: b.outcomes[:0], lock: b.lock}
	}
	clear(p.conns)
	clear(p.index)
	*p = pass{conns: p.conns[:0], batches: p.batches[:0], index: p.index, capacity: p.capacity}
}

// staged reports whether the appends only buffer their frames, and leave the system call to pass.write. That lets
// several partitions or connections share one write.
func (p *pass) staged() bool { return p.shared || len(p.batches) > 1 }

// store appends the given batches of the pass to their logs, and then writes them to the kernel. Several readers
// may store the same batch, so each step is done under the batch's lock, and skipped if it is already done.
func (p *pass) store(batches []*runBatch) {
	for _, b := range batches {
		p.appendBatch(b)
	}
	if p.shared {
		runtime.Gosched() // let runnable readers stage their appends for the same write
	}
	for _, b := range batches {
		b.lock <- struct{}{}
		if !b.written {
			p.write(b)
		}
		<-b.lock
	}
}

// appendBatch appends those runs of b to the partition's log that are not appended yet.
func (p *pass) appendBatch(b *runBatch) {
	b.lock <- struct{}{}
	for len(b.outcomes) < len(b.entries) {
		p.appendNext(b)
	}
	<-b.lock
}

// appendNext appends the next of the batch's remaining runs, together with as many as can go into the same call, and
// adds their outcomes.
func (p *pass) appendNext(b *runBatch) {
	done := len(b.outcomes)
	rest, searches := b.entries[done:], b.searches[done:]
	// If the loop flushes the whole pass itself, the append need not request a flush.
	sync := b.sync && !p.flushes
	switch {
	case searches[0] != nil:
		b.outcomes = append(b.outcomes, b.part.AppendSearched(searches[0], rest[:1], sync, p.staged()))
	case delayed(&rest[0].Run):
		b.outcomes = append(b.outcomes, b.part.ScheduleOnce(&rest[0], sync))
		return // readers get nothing until it is due
	case p.staged():
		b.outcomes = b.part.StageOnce(p.nextAppend(rest, searches), sync, b.outcomes)
	default:
		b.outcomes = b.part.AppendOnce(p.nextAppend(rest, searches), sync, b.outcomes)
	}
	b.wakeReaders = true
}

// nextAppend returns the first run and those after it that can go into the same append. It stops before a run that needs
// a call of its own: one that is delayed, is redriven, or has a search for its message IDs in other partitions.
func (p *pass) nextAppend(runs []storage.Entry, searches []*partition.IDSearch) []storage.Entry {
	if redriven(&runs[0].Run) {
		return runs[:1]
	}
	// The journal lets one flush cover the appends to many partitions, but takes only small ones.
	keepSmall := len(p.conns) > 1 && len(p.batches) > 1
	size := len(runs[0].Run.Bytes)
	for n := 1; n < len(runs); n++ {
		run := &runs[n].Run
		size += len(run.Bytes)
		needsOwnCall := delayed(run) || redriven(run) || searches[n] != nil
		if needsOwnCall || keepSmall && size > maxMerged {
			return runs[:n]
		}
	}
	return runs
}

// delayed reports whether a run is scheduled instead of appended. Schedule refuses a run in which only some frames have
// a delivery time.
func delayed(r *protocol.Run) bool { return r.Flags&protocol.FlagDeliverAt != 0 }

// redriven reports whether a run has dead letters that return to one queue. It is appended alone, because an unknown
// queue fails the whole append.
func redriven(r *protocol.Run) bool { return r.Flags&protocol.FlagTicket != 0 }

// write hands the staged runs to the kernel, and wakes the partition's consumers. Runs that wait for a flush need the
// write too: a later SETTLE must not survive a process crash without them.
func (p *pass) write(b *runBatch) {
	b.written = true
	if p.staged() {
		b.writeErr = b.part.WriteStaged()
	}
	if b.writeErr != nil {
		for i := range b.outcomes {
			b.outcomes[i] = partition.Receipt{Err: b.writeErr}
		}
	}
	if p.replicated {
		b.reviewOutcomes()
	}
	if b.wakeReaders {
		deliverHere := len(p.batches) == 1 // or delivering on this goroutine would delay another partition's acks
		b.part.PartLog().WakeTail(deliverHere)
	}
}

// unconfirmed reports whether a stored pass has a refusal that is only correct if this node still leads. Its acks must
// then wait until the other nodes confirm the leadership.
func (p *pass) unconfirmed() bool {
	return slices.ContainsFunc(p.batches, func(b *runBatch) bool { return b.unconfirmed })
}

// logsToFlush adds to logs the log of each batch that needs a flush, and returns the extended slice.
func logsToFlush(logs []*storage.Log, batches []*runBatch) []*storage.Log {
	for _, b := range batches {
		if log := b.part.Log(); log != nil && b.sync {
			logs = append(logs, log)
		}
	}
	return logs
}

// appendRuns is the reader's pass. It appends the runs of the current read and queues their acks.
func (c *conn) appendRuns() {
	if len(c.runs) == 0 {
		return
	}
	p := c.server.spares.pass()
	p.shared = c.server.numConns.Load() >= manyConnections
	p.add(c)
	p.findPreparations()
	p.storeAll()
	c.queueAcks()
	c.server.spares.keepPass(p)
}
