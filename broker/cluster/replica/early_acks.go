package replica

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// earlyAcks is the writer's state for a topic with replica_ack = leader, whose messages are acknowledged after the
// leader's flush and before their commit. The writer's mu guards it.
type earlyAcks struct {
	flushed uint64 // index that is synced here; advances only while onFlush is set
	onFlush func()
	last    func() []byte
}

// SetEager implements clusterapi.ReplicaWriter. A host calls it when it acknowledges messages after the leader's flush,
// without waiting for their commit. onFlush is then called whenever Flushed advances, and last supplies the record that
// closes the term in an orderly handover.
func (w *writer) SetEager(onFlush func(), last func() []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.earlyAcks.onFlush, w.earlyAcks.last = onFlush, last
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

// reportFlush tells a host that acknowledges before the commit when the leader's log has been flushed further. It does
// nothing for other hosts.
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
	moved := index > max(w.earlyAcks.flushed, w.committed)
	w.earlyAcks.flushed = max(w.earlyAcks.flushed, index)
	w.mu.Unlock()
	if moved {
		notify()
	}
}

// appendLast appends and proposes the record with which the host ends its term, if it has set one with SetEager.
// Without that record, the next leader reports that acknowledged messages may be lost. The Writer already refuses other
// appends. appendLast returns false while an append is still in progress, or if the leadership ended.
func (g *Group) appendLast() bool {
	l := g.lead
	w := l.writer
	if !w.appendMu.TryLock() {
		return false
	}
	w.mu.Lock()
	last := w.earlyAcks.last
	w.earlyAcks.last = nil
	w.mu.Unlock()
	var err error
	if last != nil {
		_, err = w.put([]storage.Entry{{Run: protocol.Run{Bytes: last()}}}, true)
	}
	w.appendMu.Unlock()
	if err != nil { // the next leader then reports a possible loss
		g.reportOnce(err)
	}
	if last != nil {
		g.propose()
	}
	return g.lead == l
}

// endTerm is called when a replica stops. If it still leads, it refuses further appends and writes the host's closing
// record, if there is one; see appendLast.
func (g *Group) endTerm() {
	if g.lead != nil {
		g.lead.writer.refusing.Store(true)
		g.appendLast()
	}
}
