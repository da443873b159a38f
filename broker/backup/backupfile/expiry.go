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

// aging counts the records that were within a limit at the backup's cut, and those of them that are beyond it now.
type aging struct{ young, aged uint64 }

// Count counts the records of a restored log, from the offset start on. Retention counts only if the topic's cleanup
// policy deletes.
func (e *Expiry) Count(log *storage.Log, start uint64, s catalog.Settings, cut, now time.Time) error {
	count := func(a *aging, limit time.Duration) error {
		if limit == 0 || int64(limit) > now.UnixNano() { // no limit, or one that reaches back before 1970
			return nil
		}
		youngAtCut, errAtCut := log.SeekTime(max(0, cut.Add(-limit).UnixNano()))
		youngNow, errNow := log.SeekTime(now.Add(-limit).UnixNano())
		if err := errors.Join(errAtCut, errNow); err != nil {
			return err
		}
		first := max(start, youngAtCut)
		a.young += max(first, log.Written().Offset) - first
		a.aged += max(first, youngNow) - first
		return nil
	}
	if s.Cleanup&protocol.CleanupDelete == 0 {
		s.Retention = 0
	}
	return errors.Join(count(&e.retention, s.Retention), count(&e.ttl, s.TTL))
}

// isMost reports whether at least half of the records have aged. A busy topic loses its oldest records all the time, so
// a smaller share is no reason to refuse a restore.
func (a aging) isMost() bool { return a.aged > 0 && 2*a.aged >= a.young }

// Losses says, with the remedy, whether retention would take most of the topic at once, or the TTL any part of it, which
// also ends unfinished jobs. A restore is then refused, unless the user allows that.
func (e *Expiry) Losses() (losses []string) {
	if e.retention.isMost() {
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
	if e.retention.aged == 0 || e.retention.isMost() {
		return nil
	}
	return []string{e.retentionLoss()}
}

func (e *Expiry) retentionLoss() string {
	return fmt.Sprintf("retention would remove %d of %s at once; keep them with --set retention=DURATION",
		e.retention.aged, display.Count(e.retention.young, "record"))
}
