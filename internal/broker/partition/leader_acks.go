package partition

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/broker/health"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// With replica_ack = leader, a leader acknowledges messages before their commit, but only between two LEADER_ACK
// records: it first commits one that opens the period, and appends one that closes it before a planned hand-over or
// when the setting changes. A log that has the closing record has every message acknowledged before it. A new leader
// that finds the period open cannot know what it lacks, so it counts a loss, which raises the partition's epoch.

// maxAcksAhead bounds the uncommitted bytes of a partition up to which a message is acknowledged before its commit.
const maxAcksAhead = 4 << 20

// leaderAckRecord is the body of a LEADER_ACK record and of its checkpoint section.
//
//	open u8 | losses u32
type leaderAckRecord struct {
	open   bool
	losses uint32 // changes of leader that found the period open
}

func (r leaderAckRecord) appendTo(dst []byte) []byte {
	var open byte
	if r.open {
		open = 1
	}
	return binary.BigEndian.AppendUint32(append(dst, open), r.losses)
}

func (r leaderAckRecord) frame() []byte {
	return protocol.AppendControl(nil, protocol.ControlLeaderAck, nil, r.appendTo(nil))
}

// leaderAcks is a partition's state of acknowledging before the commit.
type leaderAcks struct {
	// immutable after Lead
	writer seam.EagerWriter // nil = never before the commit
	losses uint32

	// guarded by state.mu
	last leaderAckRecord // the newest in the log
	used bool            // the log has or had a record

	openedAt   atomic.Uint64 // index of the record that opened this term's period; 0 = none is open
	handedOver atomic.Bool   // the writer has been given the closing record
}

// restore reads a record or a checkpoint section. state.mu is held.
func (a *leaderAcks) restore(b []byte) error {
	if len(b) != 5 || b[0] > 1 {
		return fmt.Errorf("invalid LEADER_ACK record of %d bytes", len(b))
	}
	a.last, a.used = leaderAckRecord{open: b[0] == 1, losses: binary.BigEndian.Uint32(b[1:])}, true
	return nil
}

// save appends the checkpoint section. state.mu is held.
func (a *leaderAcks) save(dst []byte) []byte {
	switch {
	case !a.used:
		return dst
	case a.handedOver.Load(): // the checkpoint may cover that record
		return leaderAckRecord{losses: a.losses}.appendTo(dst)
	}
	return a.last.appendTo(dst)
}

// takeOverAcks counts a loss if the previous leader left its period open. If that count is not committed in this term,
// the next leader arrives at the same one.
func (p *Partition) takeOverAcks(w seam.Writer) {
	a := &p.leaderAcks
	a.writer, _ = w.(seam.EagerWriter)
	a.losses = a.last.losses
	if a.last.open {
		a.losses++
		p.rt.Counts.LossyFailovers.Add(1)
		p.rt.Log.Warn("acknowledged messages may have been lost: the previous leader stopped without a hand-over, and replica_ack is leader",
			"topic", p.topic.Name(), "partition", p.number, "from_offset", p.log.Visible().Offset, "epoch", p.Epoch()+a.losses)
	}
	p.served.RaiseEpoch(a.losses)
}

// applyReplicaAck opens or closes the period as the topic's setting says. After a failure messages are acknowledged
// at their commit, and maintenance tries again.
func (p *Partition) applyReplicaAck() {
	a := &p.leaderAcks
	if a.writer == nil {
		return
	}
	st := p.lockState()
	defer p.unlockState()
	open := p.topic.Settings().ReplicaAck == protocol.ReplicaAckLeader && !p.suspendsAcksAhead()
	want := leaderAckRecord{open: open, losses: a.losses}
	if want == a.last && want.open == (a.openedAt.Load() != 0) || p.served.Leaving() {
		return
	}
	a.openedAt.Store(0)
	a.writer.SetEager(p.served.WakeFlushed, func() []byte {
		a.handedOver.Store(true)
		return leaderAckRecord{losses: a.losses}.frame()
	})
	end, err := p.appender.Append(appender.State, true, storage.Entry{Run: protocol.Run{Bytes: want.frame()}})
	if p.served.Attempted(health.ReplicaAck, err) != nil {
		if p.Failed(err) {
			p.rt.Log.Warn("replica_ack could not be applied and will be retried", "topic", p.topic.Name(), "partition", p.number, "error", err)
		}
		return
	}
	a.last, a.used, st.saved.dirty = want, true, true
	if want.open {
		a.openedAt.Store(end.Index)
	} else {
		a.writer.SetEager(nil, nil)
	}
}

// AcksAhead reports whether the messages appended before the call may be acknowledged before their commit. Asking
// before the append would miss a closing record in between.
func (p *Partition) AcksAhead() bool {
	a := &p.leaderAcks
	opened := a.openedAt.Load()
	if opened == 0 || p.topic.Settings().ReplicaAck != protocol.ReplicaAckLeader {
		return false
	}
	committed, closed := p.served.Replication().Committed()
	return closed == nil && committed >= opened && a.writer.Uncommitted() <= maxAcksAhead
}

// MayBeAhead reports whether acknowledged messages may lie beyond the visible end.
func (p *Partition) MayBeAhead() bool {
	return p.leaderAcks.writer != nil && p.topic.Settings().ReplicaAck == protocol.ReplicaAckLeader && p.log.Written().Index > p.log.Visible().Index
}

// FlushedIndex returns the index up to which this term's frames are committed or synced on this node. It may be called
// only after AcksAhead returned true.
func (p *Partition) FlushedIndex() uint64 { return p.leaderAcks.writer.Flushed() }

// AwaitFlushed is AwaitDurable for FlushedIndex, except that w may be woken earlier. LeaveDurable undoes it.
func (p *Partition) AwaitFlushed(w *wait.Waiter, index uint64) (parked bool, err error) {
	ok, err := p.served.ParkFlushed(w)
	if !ok || err != nil {
		return false, err
	}
	if _, err := p.DurableIndex(); p.FlushedIndex() >= index || err != nil {
		return !p.LeaveDurable(w), nil
	}
	return true, nil
}
