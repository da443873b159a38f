package retention

import (
	"context"
	"errors"
	"math"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/jobs"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage"
)

// A job's status and result can be read only while the log has the job. In a queue with retain, the topic's retention
// therefore counts from the end of a job. The ends are read from the log, so they survive restarts and take no memory.

// briefStatusTime lets a client that waits for a job read its end.
const briefStatusTime = time.Second

// statusTime returns how long a job that is past the retention stays after its end. Normally that is another retention.
// But a finished backlog must not keep a disk full, so it is brief while the overdue segments take more than the disk has
// free. The topic's other partitions are assumed to be like this one.
func (r *Service) statusTime(retention time.Duration) time.Duration {
	_, overdue := r.partLog.Storage.Overdue(retention, 0)
	room, known := r.partLog.Node.Store.Room()
	crowdsDisk := known && overdue*int64(r.partLog.Topic.Settings().Partitions) > room
	if crowdsDisk || r.appender.DiskFull() {
		return min(retention, briefStatusTime)
	}
	return retention
}

// recentEnd is a range of jobs that ended within the topic's retention.
type recentEnd struct {
	base, end  uint64
	generation uint32
	at         int64 // ns since 1970
}

// keepsOutcome reports whether a settlement ends jobs whose outcome is kept. A purge, a time to live and the drop of
// a dead letter are meant to discard jobs, so they keep nothing.
func keepsOutcome(it *protocol.Settled) bool {
	switch jobs.StateAfter(it.Verb) {
	case protocol.StateAcked:
		return it.Reason != jobwire.ReasonDropped
	case protocol.StateDead:
		return true
	case protocol.StateExpired:
		return strings.HasPrefix(it.Reason, jobwire.ReasonCancelled) || strings.HasPrefix(it.Reason, jobwire.ReasonSuperseded)
	}
	return false
}

// oldestRecentEnd returns the lowest offset before stop of a job that a queue with retain has ended within the
// retention time, or stop if there is none. Retention keeps that job, so that its status stays readable. The search
// reads the log, so it is skipped while the job found last time still pins the first segment. r.turn is held.
func (r *Service) oldestRecentEnd(ctx context.Context, retention time.Duration, stop uint64) (uint64, error) {
	log := r.partLog.Storage
	// The job that the last search found is still in the log, still recent, and its queue still retains it.
	if last := r.lastEnd; last.end != 0 && last.base >= log.Start() && env.Age(last.at, r.partLog.Node.Now()) <= retention && r.retains(last.generation) {
		// An older job may have ended since, which matters only if it lies in an earlier segment.
		if before, err := log.Trim(last.base, math.MaxUint64, true); err == nil && before.Start <= log.Start() {
			return min(stop, log.Start()), nil
		}
	}
	oldest := recentEnd{base: stop}
	for _, generation := range r.generations() {
		err := r.eachRecentEnd(ctx, generation, retention, oldest.base, func(ends []recentEnd) bool {
			for _, e := range ends {
				if e.base < oldest.base {
					oldest = e
				}
			}
			return len(ends) == 0
		})
		if err != nil {
			return 0, err
		}
	}
	r.lastEnd = oldest
	return oldest.base, nil
}

// eachRecentEnd finds the jobs before stop that a queue with retain has ended within the retention time, and whose
// outcome must therefore stay readable. It passes them to more, in groups of ascending offsets, until that returns
// false. It reads the log without the state's lock.
func (r *Service) eachRecentEnd(ctx context.Context, generation uint32, retention time.Duration, stop uint64, more func([]recentEnd) bool) error {
	log := r.partLog.Storage
	if retention == 0 || !r.retains(generation) {
		return nil
	}
	old, _ := log.Overdue(retention, 0)
	recent := logindex.Range{First: old.Index + 1, Last: log.Written().Index}
	var ends []recentEnd
	var record protocol.SettleRecord
	for from := log.Start(); from < stop; {
		st := r.host.Lock()
		now := st.Now()
		ranges, until := findRecords(st, generation, from)
		st.Unlock()
		until, ends = min(until, stop), ends[:0]
		_, err := logread.ScanRanges(ctx, log, ranges, recent, func(f protocol.Frame) (bool, error) {
			at := int64(f.Header().Timestamp())
			if env.Age(at, now) > retention || !logread.Settlement(f, &record) || record.Generation != generation {
				return false, nil
			}
			for i := range record.Items {
				if it := &record.Items[i]; it.Base < until && it.End() > from && keepsOutcome(it) {
					ends = append(ends, recentEnd{base: max(it.Base, from), end: min(it.End(), until), generation: generation, at: at})
				}
			}
			return false, nil
		})
		// Damage is not an error here, because a status lookup cannot read past it either.
		if _, damaged := errors.AsType[*storage.CorruptError](err); err != nil && !damaged {
			return err
		}
		if !more(ends) {
			break
		}
		from = until
	}
	return nil
}

// addRecentEnds keeps the jobs that have ended within statusTime, whose status must stay readable. It stops once too many
// are kept.
func (r *Service) addRecentEnds(ctx context.Context, k *keptJobs, statusTime time.Duration) error {
	for _, generation := range r.generations() {
		err := r.eachRecentEnd(ctx, generation, statusTime, k.end, func(ends []recentEnd) bool {
			for _, e := range ends {
				k.keep(e.base, e.end)
			}
			return k.few()
		})
		if err != nil {
			return err
		}
	}
	return nil
}
