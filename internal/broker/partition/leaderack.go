package partition

import "github.com/millrace-mq/millrace/broker/wait"

// applyReplicaAck follows the topic's setting replica_ack.
func (p *Partition) applyReplicaAck() {
	if !p.Replicated() {
		return
	}
	st := p.lockState()
	defer st.Unlock()
	if p.leaderAcks.Apply(&st.leaderAcks) {
		st.saved.Dirty = true
	}
}

// AcksAhead is leaderack.Acks.AcksAhead.
func (p *Partition) AcksAhead() bool { return p.leaderAcks.AcksAhead() }

// MayBeAhead is leaderack.Acks.MayBeAhead.
func (p *Partition) MayBeAhead() bool { return p.leaderAcks.MayBeAhead() }

// FlushedIndex is leaderack.Acks.FlushedIndex.
func (p *Partition) FlushedIndex() uint64 { return p.leaderAcks.FlushedIndex() }

// AwaitFlushed is leaderack.Acks.AwaitFlushed.
func (p *Partition) AwaitFlushed(w *wait.Waiter, index uint64) (parked bool, err error) {
	return p.leaderAcks.AwaitFlushed(w, index)
}
