// Package leaderack lets a leader acknowledge messages before their commit.
//
// With replica_ack = leader, a leader acknowledges messages before their commit, but only between two LEADER_ACK
// records: it first commits one that opens the period, and appends one that closes it before a planned hand-over or
// when the setting changes. A log that has the closing record has every message acknowledged before it. A new leader
// that finds the period open cannot know what it lacks, so it counts a loss, which raises the partition's epoch.
package leaderack

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// The period, in this file, is the part of the log between an opening and a closing LEADER_ACK record. Only within it
// may the leader acknowledge a message before its commit.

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

// Acks is a partition's state of acknowledging before the commit.
type Acks struct {
	// immutable after TakeOver
	log      *partlog.Log
	appender *appender.Appender
	writer   clusterapi.ReplicaWriter // nil = never before the commit
	losses   uint32

	openedAt   atomic.Uint64 // index of the record that opened this term's period; 0 = none is open
	handedOver atomic.Bool   // the writer has been given the closing record
}

// New returns the Acks of a partition, which waits for commits until TakeOver and Apply.
func New(log *partlog.Log, a *appender.Appender) *Acks { return &Acks{log: log, appender: a} }

// Logged is what the log says of the period. It is part of the partition's locked state.
type Logged struct {
	last leaderAckRecord // the newest
	Used bool            // the log has or had a record
}

// Restore sets whether the period is open, and the number of failovers that may have lost messages, from a replayed
// LEADER_ACK record or from the checkpoint section. Both have the same format.
func (logged *Logged) Restore(b []byte) error {
	if len(b) != 5 || b[0] > 1 {
		return fmt.Errorf("invalid LEADER_ACK record of %d bytes", len(b))
	}
	logged.last, logged.Used = leaderAckRecord{open: b[0] == 1, losses: binary.BigEndian.Uint32(b[1:])}, true
	return nil
}

// Save appends the checkpoint section, which is a copy of the last LEADER_ACK record, or nothing if there never was
// one. During a hand-over the Raft writer appends the closing record by itself, so logged does not have it, and the
// period is saved as closed.
func (a *Acks) Save(dst []byte, logged *Logged) []byte {
	switch {
	case !logged.Used:
		return dst
	case a.handedOver.Load(): // the checkpoint may cover that record
		return leaderAckRecord{losses: a.losses}.appendTo(dst)
	}
	return logged.last.appendTo(dst)
}

// TakeOver is called when this node becomes the leader. If the previous leader stopped while it was acknowledging
// before the commit, acknowledged messages may be lost. That is counted and logged, and raises the partition's epoch,
// so that clients can notice. If the new count is not committed in this term, the next leader arrives at the same one.
func (a *Acks) TakeOver(w clusterapi.Writer, logged *Logged) {
	a.writer, _ = w.(clusterapi.ReplicaWriter)
	a.losses = logged.last.losses
	if logged.last.open {
		a.losses++
		a.log.Node.Counts.LossyFailovers.Add(1)
		a.log.Node.Log.Warn("acknowledged messages may have been lost: the previous leader stopped without a hand-over, and replica_ack is leader",
			"topic", a.log.Topic.Name(), "partition", a.log.Number, "from_offset", a.log.Storage.Visible().Offset, "epoch", a.log.Epoch()+a.losses)
	}
	a.log.RaiseEpoch(a.losses)
}

// Apply starts or stops acknowledging before the commit, as the topic's setting replica_ack says, by appending a
// LEADER_ACK record if the log says otherwise. It reports whether it appended one. It also gives the Raft writer the
// closing record to append before a hand-over. After a failure, messages are acknowledged at their commit, and
// maintenance tries again.
func (a *Acks) Apply(logged *Logged) (appended bool) {
	if a.writer == nil {
		return false
	}
	open := a.log.Topic.Settings().ReplicaAck == protocol.ReplicaAckLeader && !a.suspendsAcksAhead(logged)
	want := leaderAckRecord{open: open, losses: a.losses}
	// No record is needed if the log already says this. An open period must also date from this term.
	if want == logged.last && want.open == (a.openedAt.Load() != 0) || a.log.Leaving() {
		return false
	}
	a.openedAt.Store(0) // no early acknowledgements until the new record is committed
	a.writer.SetEarlyAcks(a.log.WakeFlushed, func() []byte {
		a.handedOver.Store(true)
		return leaderAckRecord{losses: a.losses}.frame()
	})
	end, err := a.appender.Append(appender.State, true, storage.Entry{Run: protocol.Run{Bytes: want.frame()}})
	if a.log.Attempted(health.ReplicaAck, err) != nil {
		if a.log.Failed(err) {
			a.log.Node.Log.Warn("replica_ack could not be applied and will be retried", "topic", a.log.Topic.Name(), "partition", a.log.Number, "error", err)
		}
		return false
	}
	logged.last, logged.Used = want, true
	if want.open {
		a.openedAt.Store(end.Index)
	} else {
		a.writer.SetEarlyAcks(nil, nil)
	}
	return true
}

// AcksAhead reports whether the messages appended before the call may be acknowledged before their commit. The record
// that allows it must be committed, and the uncommitted bytes must be few, which limits what a failover can lose. The
// caller asks after its append, because a closing record could otherwise come in between.
func (a *Acks) AcksAhead() bool {
	opened := a.openedAt.Load()
	if opened == 0 || a.log.Topic.Settings().ReplicaAck != protocol.ReplicaAckLeader {
		return false
	}
	committed, closed := a.log.Replication().Committed()
	return closed == nil && committed >= opened && a.writer.Uncommitted() <= maxAcksAhead
}

// MayBeAhead reports whether acknowledged messages may lie beyond the visible end.
func (a *Acks) MayBeAhead() bool {
	return a.writer != nil && a.log.Topic.Settings().ReplicaAck == protocol.ReplicaAckLeader && a.log.Storage.Written().Index > a.log.Storage.Visible().Index
}

// FlushedIndex returns the index up to which this term's frames are committed or synced on this node. It may be called
// only after AcksAhead returned true.
func (a *Acks) FlushedIndex() uint64 { return a.writer.Flushed() }

// AwaitFlushed parks w until this node has flushed the log up to index, for a publish that is acknowledged before its
// commit. It reports false if that has already happened or never will. w may be woken earlier, so the caller checks
// FlushedIndex again. partlog.Log.LeaveDurable cancels the wait.
func (a *Acks) AwaitFlushed(w *wait.Waiter, index uint64) (parked bool, err error) {
	ok, err := a.log.ParkFlushed(w)
	if !ok || err != nil {
		return false, err
	}
	if _, err := a.log.DurableIndex(); a.FlushedIndex() >= index || err != nil {
		return !a.log.LeaveDurable(w), nil
	}
	return true, nil
}

// suspendsAcksAhead reports whether messages must wait for their commit in spite of replica_ack = leader, because the
// followers' disks are full. The leader may then have to step down and discard what does not fit there, which must not
// include an acknowledged message. A period that is already open is closed only once all its messages are committed.
func (a *Acks) suspendsAcksAhead(logged *Logged) bool {
	if !a.appender.NeedsFullFollowers() {
		return false
	}
	return !logged.last.open || a.log.Storage.Visible().Offset == a.log.Storage.Written().Offset
}
