package backupfile

import (
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Expiry counts the restored records of a topic that have outlived its retention or TTL since the backup. The broker
// would remove or expire them as soon as it starts. Records that were too old in the backup already do not count: a queue
// holds them, or they were due for removal.
type Expiry struct{ retention, ttl aging }

// aging counts the records that were within the backup's limit at its cut, and those of them that are beyond the
// restored topic's limit now.
type aging struct {
	young, aged uint64
	shortened   bool // the restore has lowered the limit
}

// Count counts the records of a restored log, from the offset start on. The topic has the settings was in the backup,
// and s after the restore.
func (e *Expiry) Count(log *storage.Log, start uint64, was, s catalog.Settings, cut, now time.Time) error {
	count := func(a *aging, former, limit time.Duration) error {
		if limit == 0 || int64(limit) > now.UnixNano() { // no limit, or one that reaches back before 1970
			return nil
		}
		var oldestAtCut int64
		if former != 0 {
			oldestAtCut = max(0, cut.Add(-former).UnixNano())
		}
		youngAtCut, errAtCut := log.SeekTime(oldestAtCut)
		youngNow, errNow := log.SeekTime(now.Add(-limit).UnixNano())
		if err := errors.Join(errAtCut, errNow); err != nil {
			return err
		}
		first := max(start, youngAtCut)
		a.young += max(first, log.Written().Offset) - first
		a.aged += max(first, youngNow) - first
		a.shortened = isShorter(limit, former)
		return nil
	}
	return errors.Join(count(&e.retention, retentionInForce(was), retentionInForce(s)), count(&e.ttl, was.TTL, s.TTL))
}

// retentionInForce returns a topic's retention, or 0 if its cleanup policy does not delete.
func retentionInForce(s catalog.Settings) time.Duration {
	if s.Cleanup&protocol.CleanupDelete == 0 {
		return 0
	}
	return s.Retention
}

// isShorter compares two limits, for which 0 means none.
func isShorter(limit, other time.Duration) bool { return limit != 0 && (other == 0 || limit < other) }

// isLoss reports whether at least half of the records have aged, or a lowered limit takes any. A busy topic loses its
// oldest records all the time, so a smaller share is otherwise no reason to refuse a restore.
func (a aging) isLoss() bool { return a.aged > 0 && (a.shortened || 2*a.aged >= a.young) }

// Losses says, with the remedy, whether retention would take too much of the topic at once, or the TTL any part of it,
// which also ends unfinished jobs. A restore is then refused, unless the user allows that.
func (e *Expiry) Losses() (losses []string) {
	if e.retention.isLoss() {
		losses = append(losses, e.retentionLoss())
	}
	if a := e.ttl; a.aged > 0 {
		losses = append(losses, fmt.Sprintf("ttl would expire the unfinished jobs among %d of %s at once; keep them with --set ttl=0",
			a.aged, display.Count(a.young, "record")))
	}
	return losses
}

// Notes says, with the remedy, what retention would remove if that is too little to be among the Losses.
func (e *Expiry) Notes() []string {
	if e.retention.aged == 0 || e.retention.isLoss() {
		return nil
	}
	return []string{e.retentionLoss()}
}

func (e *Expiry) retentionLoss() string {
	loss := fmt.Sprintf("would remove %d of %s at once", e.retention.aged, display.Count(e.retention.young, "record"))
	if e.retention.shortened {
		return "a retention shorter than the backup's " + loss + "; keep them with --set retention=0"
	}
	return "retention " + loss + "; keep them with --set retention=DURATION"
}
