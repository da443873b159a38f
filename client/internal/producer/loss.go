package producer

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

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
		p.set.Peer.Log.Warn("acknowledged messages may be lost", "err", lost)
		if p.cfg.OnLost != nil {
			(*p.cfg.OnLost)(l.topic.name, l.partition, lost)
			return
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.lost = cmp.Or(p.lost, lost)
	}
	epoch := r.batches[0].flushEpoch
	p.addPending(epoch)
	l.queueCallbacks(&batch{batchFn: CallbackFunc(report), flushEpoch: epoch})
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
