package client

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/client/internal/reader"
	"github.com/millrace-mq/millrace/protocol"
)

// FromFollower reads from the cluster node that the client connects to, wherever that node has a replica, instead of
// from each partition's leader. The records and positions are the same. Partitions whose replica there is missing,
// damaged or more than about a second behind are read from the leader through that node, as is everything with
// IncludeDeleted. It has no effect on a standalone broker.
func FromFollower() ReadOption {
	return func(c *reader.Config) error {
		c.Follower = true
		return nil
	}
}

// TopicReplicaAck sets which replicas must hold a message before a cluster acknowledges it. With
// protocol.ReplicaAckLeader an unplanned change of leader can lose acknowledged messages; see OnLostSuffix.
func TopicReplicaAck(a protocol.ReplicaAck) TopicOption {
	return topicValue(protocol.SettingReplicaAck, uint64(a))
}

// OnLostSuffix sets a function that is called when a partition with protocol.ReplicaAckLeader may have lost messages
// that it acknowledged to this producer. f runs like the callback of Async. Without it, the next Flush or Close returns
// err.
func OnLostSuffix(f func(topic string, partition uint32, err error)) ProducerOption {
	return func(c *producerConfig) error {
		c.onLost = nil
		if f != nil {
			c.onLost = &f
		}
		return nil
	}
}

// lossDetector notices that acknowledged messages may be gone. In a cluster, an acknowledgement below the level quorum
// can be undone by a change of leader, which shows as a higher epoch in the next OPEN. The sequence number of the next
// run then tells whether the messages have survived. Producer.mu guards it.
type lossDetector struct {
	cluster     bool
	epoch       uint32 // the partition's epoch at the last OPEN
	belowQuorum bool   // the last acknowledgement was below quorum
	suspect     bool   // the epoch has risen since that acknowledgement
	numbered    bool   // the acknowledged run was numbered, so the next run shows whether it survived
}

// opened records the partition's epoch from a response to OPEN. A higher epoch means a new leader, which may lack
// messages that were acknowledged below quorum. The next run then checks for a loss.
func (x *lossDetector) opened(cluster bool, epoch uint32) {
	x.suspect = x.suspect || x.belowQuorum && epoch > x.epoch
	x.cluster, x.epoch = cluster, epoch
}

// checkAcked checks the first acknowledged run after a change of leader for a loss of earlier messages. If the run
// continues their sequence numbers, the new leader has them all. Without numbers that is unknown, so a possible loss is
// reported. It then notes whether this acknowledgement was below quorum. The caller holds mu, and has not yet updated
// num.acked.
func (l *pipeline) checkAcked(r *produceRun) {
	x := &l.loss
	// x.suspect means that the leader has changed after an acknowledgement below quorum.
	if x.suspect && (!x.numbered || !r.batches[0].numbered || l.num.acked == 0) {
		l.reportLoss(r, "messages that were acknowledged before the leader changed may have been lost")
	}
	x.suspect = false
	if n := len(r.Parts); n > 0 && r.Parts[n-1].Level != protocol.LevelNone {
		x.belowQuorum, x.numbered = x.cluster && r.Parts[n-1].Level < protocol.LevelQuorum, r.batches[0].numbered
	}
}

// checkRefused reports a loss if, after a change of leader, the partition expects a lower sequence number than it has
// already acknowledged. The difference is the number of lost messages. The caller holds mu.
func (l *pipeline) checkRefused(r *produceRun, e *protocol.Error) {
	if lacks := int32(l.num.acked - uint32(e.From)); l.loss.suspect && e.Code == protocol.OutOfSequence && lacks > 0 {
		l.reportLoss(r, fmt.Sprintf("the leader changed, and the last acknowledged messages were lost (at least %d)", lacks))
	}
}

// reportLoss tells the application that acknowledged messages may be lost: through OnLostSuffix, or else through the
// next Flush or Close. The report travels as the callback of an empty batch in the flush epoch of r, so that it is made
// before a Flush that waits for r returns. The caller holds mu.
func (l *pipeline) reportLoss(r *produceRun, what string) {
	l.loss.suspect, l.loss.belowQuorum = false, false
	p := l.p
	lost := fmt.Errorf("client: produce to %s/%d: %w: %s (epoch %d)", l.topic.name, l.partition, protocol.LostSuffix, what, l.loss.epoch)
	report := func(Ack, error) {
		p.c.peer.Log.Warn("acknowledged messages may be lost", "err", lost)
		if p.cfg.onLost != nil {
			(*p.cfg.onLost)(l.topic.name, l.partition, lost)
			return
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.lost = cmp.Or(p.lost, lost)
	}
	epoch := r.batches[0].flushEpoch
	p.addPending(epoch)
	l.queueCallbacks(&batch{batchFn: report, flushEpoch: epoch})
}

// withLoss adds an unreported loss to the result of Flush or Close. The caller holds p.mu.
func (p *Producer) withLoss(err error) error {
	lost := p.lost
	p.lost = nil
	if lost == nil {
		return err
	}
	return errors.Join(err, lost)
}
