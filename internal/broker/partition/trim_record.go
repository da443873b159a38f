package partition

import (
	"context"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// commitTrim commits a TRIM record for the segments before offset and keep, and returns the keep to remove them
// with. A standalone partition needs no record.
func (p *Partition) commitTrim(ctx context.Context, offset, keep uint64, explicit bool) (uint64, error) {
	if !p.Replicated() {
		return keep, nil
	}
	front, err := p.log.Trim(offset, keep, true)
	if err != nil {
		return 0, err
	}
	keep = front.Index + 1
	if front.Segments == 0 && (!explicit || min(offset, p.Start()) == 0) { // otherwise another replica may have archived some
		return keep, nil
	}
	if !explicit && front.Start <= p.Start() {
		// No message is removed, so no record is needed. But keep may rest on frames that are not committed, such
		// as the firing of a delayed message whose only copy is in these segments.
		return keep, p.served.Flush(ctx)
	}
	st, err := p.openStateForChange(p.log)
	if err != nil {
		return 0, err
	}
	r := protocol.TrimRecord{Start: max(st.trim.Start, front.Start), Keep: max(st.trim.Keep, keep), Explicit: st.trim.Explicit}
	if explicit {
		r.Explicit = max(r.Explicit, offset)
	}
	index, err := p.appendControl(protocol.ControlTrim, r.AppendTo(nil))
	if err == nil {
		st.trim = r
		p.trimPending.Store(true)
	}
	p.unlockStateAll()
	if err != nil {
		return 0, err
	}
	return keep, p.WaitDurable(ctx, index)
}

// completeTrim removes the segments of the last TRIM record, if this or an earlier leader has not done so.
func (p *Partition) completeTrim(ctx context.Context) (err error) {
	if !p.Replicated() || !p.trimPending.Swap(false) {
		return nil
	}
	defer func() {
		if err != nil {
			p.trimPending.Store(true)
		}
	}()
	r := p.lockState().trim
	p.unlockState()
	err = p.served.Flush(ctx)
	if err == nil && p.log.Start() < r.Start {
		err = p.checkpoints.AdvanceBoth(false, 0) // this node's checkpoints may be older than the removed segments
	}
	if err != nil {
		return err
	}
	keep := min(r.Keep, p.checkpoints.Pin())
	err = p.served.ChangeFiles(func() (bool, error) {
		var trimmed storage.Trimmed
		if r.Explicit > 0 {
			if trimmed, err = p.log.Trim(r.Explicit, keep, false); err != nil {
				return true, err
			}
		}
		removed, err := p.log.Retain(0, 1, keep)
		return trimmed.Segments+removed > 0, err
	})
	p.trimmed(p.log, byRetention)
	return err
}

// HideBefore makes the partition start at an offset inside a segment, durably. Every node must have meta.LevelExactTrims.
func HideBefore(ctx context.Context, p *Partition, offset uint64) error {
	log, err := p.served.Ready()
	if err != nil || offset <= p.Start() {
		return err
	}
	st, err := p.openStateForChange(log)
	if err != nil {
		return err
	}
	r := st.trim
	r.Start = max(r.Start, min(offset, log.Visible().Offset))
	index, err := p.appendControl(protocol.ControlTrim, r.AppendTo(nil))
	if err == nil {
		st.trim = r
	}
	p.unlockStateAll()
	if err != nil {
		return err
	}
	// The record takes effect at the next replay, so it must do so now even if the client has gone.
	if err := p.WaitDurable(context.WithoutCancel(ctx), index); err != nil {
		return err
	}
	p.lockState()
	p.served.Hide(max(p.served.Hidden(), r.Start))
	p.unlockState()
	p.trimmed(log, byTrim)
	return nil
}
