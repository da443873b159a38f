package compaction

import (
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// refusal returns why a compaction is certain to fail, or nil.
func (c *Service) refusal() error {
	if err := c.partLog.Unwritable(); err != nil {
		return err
	}
	if c.partLog.Node.Store.Exhausted() {
		return &protocol.Error{Code: protocol.NoSpace,
			Detail: fmt.Sprintf("topic %s, partition %d: even the disk's reserve is used up, and a compaction must write new files", c.partLog.Topic.Name(), c.partLog.Number),
			Hint:   "free a few MiB, then compact again"}
	}
	return nil
}

// Explain tells an operator why a compaction by key has removed less than expected: why the last one failed, why the
// next would be refused, or what keeps it from the newer messages. With sealed, it considers only sealed segments, as a
// compaction that has already sealed the active one does.
func (c *Service) Explain(sealed bool) (e settingrules.CompactionExplanation, err error) {
	if err := c.partLog.Unavailable(); err != nil {
		return e, err
	}
	_, _, report, failure := c.runs.Last()
	e.Failure = reasonText(failure)
	e.Damaged = report.Damaged > 0
	if !c.partLog.Compacts() {
		return e, nil
	}
	if refusal := c.refusal(); refusal != nil {
		e.Refusal = reasonText(refusal)
		return e, nil
	}
	if err := c.explainHold(&e, sealed); err != nil && failure == nil { // otherwise the failure is the better answer
		return e, c.partLog.At(err)
	}
	return e, nil
}

// reasonText is an error as a client gets it, or empty for nil.
func reasonText(err error) string {
	const maxBytes = 2048 // joined errors can be of any length
	if err == nil {
		return ""
	}
	text := code.Of(err).Text()
	return text[:min(len(text), maxBytes)]
}

// explainHold adds to e what stops compaction earliest in the log: a follower, a queue, a transaction or
// min_compaction_lag. It names none if no message is affected. It also sets e.HasWork if there is something to compact
// before that point. With sealed, the active segment is left out.
func (c *Service) explainHold(e *settingrules.CompactionExplanation, sealed bool) error {
	log := c.partLog.Storage
	last, end := log.Visible().Index, log.Visible().Offset
	if sealed {
		last, end = log.Sealed(), c.activeSegment().Base
	}
	lowest := uint64(math.MaxUint64)
	// consider makes a holder the answer if it affects a message, and its pin is the earliest index so far.
	consider := func(pin uint64, holder settingrules.CompactionHolder, name string, offset uint64) {
		if pin <= last && offset < end && pin <= lowest {
			lowest = pin
			e.Holder, e.Name, e.Offset = holder, name, offset
		}
	}

	// Followers always lag a little at the end of the log, so they count as a holder only for sealed segments.
	if sealed {
		consider(c.retention.FollowersPin(), settingrules.HeldByReplica, "", 0)
	}
	pin, cause, err := c.retention.CompactionPin()
	switch {
	case err != nil:
		return err
	case cause != nil && cause.By.IsTransaction():
		consider(pin, settingrules.HeldByTransaction, cause.Subscription, cause.Offset)
	case cause != nil:
		consider(pin, settingrules.HeldByQueue, cause.Subscription, cause.Offset)
	}
	if pin, err = c.minLagPin(); err != nil {
		return err
	}
	settings := c.partLog.Topic.Settings()
	if pin != math.MaxUint64 {
		young, err := log.SeekTime(c.partLog.Node.Now() - int64(settings.MinCompactionLag))
		if err != nil {
			return err
		}
		consider(pin, settingrules.HeldByMinLag, "", young)
	}

	if e.Holder != settingrules.HeldByNothing {
		end = e.Offset
	}
	hasNewMessages := end > max(log.Compacted(), log.Start())
	e.HasWork = hasNewMessages || c.tombstonesDue(settings, lowest)
	return nil
}
