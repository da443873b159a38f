package partition

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/internal/broker/health"
	"github.com/millrace-mq/millrace/protocol"
)

// Maintain saves a checkpoint if one is due, applies retention, and queues a compaction if one is due.
func (p *Partition) Maintain(ctx context.Context) error {
	s := p.topic.Settings()
	log, err := p.served.Ready()
	if err != nil {
		return nil // reported when it could not be opened
	}
	if state, _ := log.State(); state != protocol.PartitionOK {
		return nil
	}
	p.applyReplicaAck()
	p.shrink()
	p.resumeQueues()
	p.cron.Review()
	p.transactions.LogDone()
	p.producers.TrimTracker(s)
	p.coordinator.ExpireIDs()
	expireBacklog(p)
	if err := p.served.Attempted(health.Trim, p.completeTrim(ctx)); err != nil {
		return err
	}
	age, size := s.Retention, s.RetentionBytes
	if s.Cleanup&protocol.CleanupDelete == 0 {
		age, size = 0, 0
	}
	if age == 0 && size == 0 {
		p.retention.hold(nil, 0)
	}
	if s.Cleanup&protocol.CleanupCompact == 0 {
		p.compactionHold.Store(nil)
		if !p.thinningDue(s) && !p.tracker.PurgeDue(s) {
			p.forgetCompactionFailures()
		}
	}
	err = p.SaveCheckpoint(false)
	if err == nil && (age != 0 || size != 0 || s.SegmentAge != 0 || s.Cleanup != protocol.CleanupDelete) {
		err = p.served.Attempted(health.Retention, p.retention.enforce(ctx, log, s, age, size))
	}
	// The archive comes second, because what was just archived may be too old already.
	err = errors.Join(err, p.served.Attempted(health.ArchiveRetention, p.retention.retainArchive(log)))
	if err == nil && p.thinningDue(s) {
		p.rt.compactor.want(p, false)
	}
	if err == nil {
		p.requestPurge(s)
	}
	if err != nil || s.Cleanup&protocol.CleanupCompact == 0 {
		return err
	}
	overdue, err := p.sealOverdue(log, s)
	if err == nil {
		err = p.checkpoints.AdvanceBoth(true, 0)
	}
	if err != nil { // the compaction itself may still fail, so nil would be no success
		return p.served.Attempted(health.Compaction, err)
	}
	if p.dirtyEnough(log, s, overdue) {
		p.rt.compactor.want(p, false)
	} else {
		p.forgetCompactionFailures()
	}
	p.compactionHold.Store(p.findCompactionHold(log, s, overdue))
	return nil
}

// forgetCompactionFailures is called when no compaction is due. One that is queued or running reports its own result.
func (p *Partition) forgetCompactionFailures() {
	if state, _, _, _ := p.compaction.Last(); state == protocol.CleanupIdle {
		p.rt.Maintenance.Note(health.Compaction, p.served.Place(), nil)
	}
}

// shrink releases the memory of idle queues and expired message IDs.
func (p *Partition) shrink() {
	p.expireIDs()
	forgetDeadSteps(p)
	st := p.lockState()
	defer p.unlockState()
	p.releaseMemory()
	for _, q := range st.queues {
		if q.machine.Ready() == 0 && len(q.consumers) == 0 {
			q.machine.Shrink()
		}
	}
}

// Urgent is signalled when a partition needs maintenance before its next regular round.
func (rt *Runtime) Urgent() <-chan struct{} { return rt.urgent.Filled }

// MaintainUrgent saves the checkpoints that are overdue and completes the trims that new leaders found.
func (rt *Runtime) MaintainUrgent(ctx context.Context) {
	for _, p := range rt.urgent.Take() {
		if p.served.MayLackRecords() {
			continue
		}
		if err := errors.Join(p.checkpoints.SaveUrgent(), p.completeTrim(ctx)); p.Failed(err) && ctx.Err() == nil {
			rt.Log.Error("maintenance failed", "topic", p.topic.Name(), "partition", p.number, "error", err)
		}
	}
}
