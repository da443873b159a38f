package partition

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/meter"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// QueueSample is a queue in one partition at the end of an interval.
type QueueSample struct {
	Generation     uint32
	Name           string
	Counts         protocol.QueueCounts
	Rates          activity.Rates // of the last activity.Step
	MirrorsLetters bool           // its messages are also counted as dead letters
	Eventful       bool           // it has a backlog, or its account may need attention
	MayExpire      bool           // it has waiting messages that may have expired
}

// SampleQueues is called periodically to monitor the queues. It appends a sample of each queue to dst, and starts a new
// interval in each queue's statistics. It reads nothing from the disk, and calls wait instead of blocking on the
// state's lock, so that a stuck disk does not stop monitoring.
//
// It also starts the partition's timer if a queue has work that no request would trigger: a rewind that may now begin,
// or a dead-letter pair whose two queues disagree.
func (p *Core) SampleQueues(dst []QueueSample, wait func() bool) []QueueSample {
	log, err := p.partLog.Ready()
	if err != nil {
		return dst
	}
	st := p.tryLockState(wait)
	if st == nil {
		return dst
	}
	defer st.Unlock()
	end := log.Visible().Offset
	if st.broken != nil {
		return dst
	}
	needsScheduler := st.letterPair.stale() // the scheduler reconciles a pair that no request looks at
	for _, q := range st.queues {
		needsScheduler = needsScheduler || q.rewindIsDue() // a rewind stored by 0.8.0 may be due with no record to start it
		q.extend(end)
		step := q.meter.Last(int(activity.Step/activity.Interval)-1, st.now)
		counts, window := q.counts(), q.meter.Last(meter.PastIntervals, st.now)
		account := q.accountLines(&window)
		// Only eventful queues get a full diagnosis, so this cheap test must accept every queue that may need
		// attention.
		troubled := account[activity.Refused] > 0 || p.timer.Late() || account.MayNeedAttention() || q.meter.Longest.IsLong(st.now)
		troubled = troubled || q.readFilter().MayNeedAttention(&account)
		dst = append(dst, QueueSample{Generation: q.generation, Name: q.spec.Name, Counts: counts, Rates: step.Rates(), MirrorsLetters: q == st.letterPair.sqs,
			Eventful: troubled || counts.Ready+counts.Leased+counts.Retrying > 0 || window.HasLosses(), MayExpire: q.mayExpire()})
		q.metered().EndInterval(counts)
	}
	if needsScheduler && p.timer.Due() > st.now {
		p.timer.SetDue(st.now)
		p.timer.Arm()
	}
	p.intake.Rotate()
	return dst
}

// Detail says whether ReadQueue reads the disk.
type Detail bool

// The values of Detail.
const (
	ForState Detail = false // no: keys are left out, and ages are estimated
	InFull   Detail = true
)

// ReadQueue collects everything that the diagnosis of a queue needs from this partition: counts, workers, failures and
// the reasons why jobs wait. The caller combines the readings of all partitions. If the queue cannot be read,
// r.Partitions is 0. It calls wait instead of blocking on the state's lock, so that a stuck disk does not stop
// monitoring.
func (p *Core) ReadQueue(generation uint32, detail Detail, wait func() bool) (r activity.Reading) {
	opened := p.openQueue(context.Background(), numbered(generation), asItIs)
	held := p.tracker.Held() // read first, so that a job whose transaction ends meanwhile is not missed
	log, err := p.partLog.Ready()
	if err != nil {
		return r
	}
	st := p.tryLockState(wait)
	if st == nil {
		return r
	}
	defer st.Unlock()
	q, now, end := opened.in(st), st.now, log.Visible().Offset
	if q == nil || st.broken != nil {
		return r
	}
	q.extend(end)
	counts, settings, window := q.counts(), q.spec.Settings, q.meter.Last(meter.PastIntervals, now)
	r = activity.Reading{Partitions: 1, Ready: counts.Ready, Leased: counts.Leased, Retrying: counts.Retrying,
		Paused: settings.Paused(), Ordered: q.machine.LimitsKeys(), DeadLetters: q.holdsLetters.Load(),
		Limited: counts.Leased >= settings.Get(protocol.SettingMaxInFlight) || q.limiter.Slots.Waiting(now)}
	if window.Length < activity.Interval { // too short a time to tell the queue's rates
		r.Unmeasured = r.Ready
	}
	withdrawn := q.machine.Withdrawals()
	r.Cancelled, r.Superseded, r.Purged = withdrawn.Cancelled, withdrawn.Superseded, withdrawn.Purged
	r.Skipped = withdrawn.Skipped
	r.Suspended = q.suspendedRules()
	if q.rewinds.waits {
		r.Rewinds = 1
		r.RewindWait = time.Duration(p.rt.Clock.Steady() - q.rewinds.waitsFrom)
		r.RewindLeases = counts.Leased
	}
	// Add what may keep jobs from starting: the filter, an open transaction, unread keys and a backfill.
	r.Filter = q.readFilter()
	if detail == InFull {
		r.Filter.Unmatched, r.Filter.Compared = q.filter.UnmatchedValues(activity.MaxUnmatchedBytes)
	}
	r.Transaction, r.Held = p.tracker.HoldingTransaction(), held
	if unread, long := q.machine.UnreadKeys(); long {
		r.UnreadKeys, r.Latest = unread, settings.Get(protocol.SettingLatest) != 0
	}
	if q.backfill != nil {
		r.Backfills, r.BackfillFails = 1, p.backfillFails.Load()
	}
	q.metered().ReadFindings(&r, &window)
	r.Refused = p.intake.Refusals()
	if p.timer.Late() {
		r.Late = uint64(st.delays.Len()) + r.Retrying
	}
	q.metered().ReadWorkers(&r, now)
	switch {
	case detail == InFull:
		q.readWaits(&r, log, now)
	// Without full detail, the waits are read only if the queue's state depends on them: it has workers and is not
	// paused.
	case len(r.Workers) > 0 && !r.Paused:
		q.readWaits(&r, nil, now)
	}
	q.readAccount(&r, &window, detail)
	return r
}

// readWaits adds to r, the queue's diagnosis, how long the oldest ready job has waited and what keeps jobs from
// running. A dead-letter queue reports no age, since its letters are meant to wait for an operator. With a nil log,
// ages are estimated and nothing is read from the disk.
func (q *queueState) readWaits(r *activity.Reading, log *storage.Log, now int64) {
	settings := q.spec.Settings
	if offset, ok := q.machine.OldestReady(); ok && !r.DeadLetters {
		r.Oldest = q.metered().AgeOf(log, offset, now)
	}
	if ttl := q.ttl(); ttl > 0 { // older messages have expired, even if that is not recorded yet
		r.Oldest = min(r.Oldest, ttl)
	}
	q.readObstacles(r, log, now)
	waits := q.machine.KeyWaits()
	r.KeyInFlight, r.Quiet = settings.Get(protocol.SettingKeyInFlight), waits.Quiet
	r.KeyRate, r.AtKeyRate, r.KeysAtRate = settings.Get(protocol.SettingKeyRate), waits.AtRate, waits.KeysAtRate
	quiet := time.Duration(settings.Get(protocol.SettingQuiet)) * time.Millisecond
	r.NotReady = max(r.NotReady, min(quiet, r.Oldest)) // a quiet period is no wait for a worker
}
