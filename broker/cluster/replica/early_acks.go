package replica

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// A topic with replica_ack = leader acknowledges messages after the leader's flush, before their commit. They are lost
// if that leader fails. So a leader that steps down on purpose ends its term with a closing record. If the next leader
// finds that record, it has everything that was acknowledged, and otherwise it reports that messages may be lost.

// earlyAcks is the writer's state for such a topic. The writer's mu guards it.
type earlyAcks struct {
	flushed       uint64        // the index that is flushed on this node; advances only while onFlush is set
	onFlush       func()        // tells the partition that Flushed has advanced
	closingRecord func() []byte // nil if the term needs none, or already has it
}

// SetEarlyAcks implements clusterapi.ReplicaWriter.
func (w *writer) SetEarlyAcks(onFlush func(), closingRecord func() []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.earlyAcks.onFlush, w.earlyAcks.closingRecord = onFlush, closingRecord
}

// Flushed implements clusterapi.ReplicaWriter. It returns the index up to which frames are flushed on this leader or
// committed. A committed frame counts even before the local flush, since a majority has it.
func (w *writer) Flushed() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(w.earlyAcks.flushed, w.committed)
}

// Uncommitted implements clusterapi.ReplicaWriter.
func (w *writer) Uncommitted() int64 { return w.uncommitted.Load() }

// reportFlush tells a partition that acknowledges early when the leader's log has been flushed further. It does nothing
// for other partitions.
func (g *Group) reportFlush() {
	if g.lead == nil {
		return
	}
	w := g.lead.writer
	w.mu.Lock()
	notify := w.earlyAcks.onFlush
	w.mu.Unlock()
	if notify == nil {
		return
	}
	index := g.log.Durable().Index
	w.mu.Lock()
	advanced := index > max(w.earlyAcks.flushed, w.committed)
	w.earlyAcks.flushed = max(w.earlyAcks.flushed, index)
	w.mu.Unlock()
	if advanced {
		notify()
	}
}

// finishAppends completes the log of a leader whose writer already refuses appends: it appends and proposes the closing
// record, if one is due. It reports whether the log is complete. It is not while an earlier append is still running,
// which the group must not wait for because the disk may hang. That append has the group run again when it ends.
//
// A failed proposal ends the leadership, so the caller must check g.lead afterwards.
func (g *Group) finishAppends() (complete bool) {
	w := g.lead.writer
	if !w.appendMu.TryLock() {
		return false
	}
	closingRecord := w.takeClosingRecord()
	if closingRecord == nil {
		w.appendMu.Unlock()
		return true
	}
	_, err := w.put([]storage.Entry{{Run: protocol.Run{Bytes: closingRecord()}}}, true)
	w.appendMu.Unlock()
	if err != nil { // the term ends without the record, and the next leader reports a possible loss
		g.reportOnce(err)
	}
	g.propose()
	return true
}

// takeClosingRecord returns the function that makes the closing record, or nil. It returns it only once, so that a term
// gets one such record.
func (w *writer) takeClosingRecord() func() []byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	closingRecord := w.earlyAcks.closingRecord
	w.earlyAcks.closingRecord = nil
	return closingRecord
}

// endTerm is called when a replica stops. If it still leads, it refuses further appends and writes the closing record.
// It does not wait for an append that is still running, and the term then ends without the record.
func (g *Group) endTerm() {
	if g.lead != nil {
		g.lead.writer.refusing.Store(true)
		g.finishAppends()
	}
}
