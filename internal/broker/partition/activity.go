package partition

import (
	"time"

	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// tryLockState is lockState that calls wait instead of blocking, because an append may hold the lock while the disk
// hangs. It returns false, without the lock, if wait gives up.
func (p *Partition) tryLockState(wait func() bool) bool {
	for !p.state.mu.TryLock() {
		if !wait() {
			return false
		}
	}
	p.readClock()
	return true
}

// QueueSample is a queue in one partition at the end of an interval.
type QueueSample struct {
	Generation uint32
	Name       string
	Counts     protocol.QueueCounts
	Rates      activity.Rates // of the last activity.Step
	Twin       bool           // its messages are also counted as dead letters
	Eventful   bool           // it has a backlog, or its account may need attention
	MayExpire  bool           // it has waiting messages that may have expired
}

// SampleQueues ends the current interval of each queue's meter, and appends the queues to dst. It reads nothing from the
// disk. It calls wait instead of blocking on state.mu.
func SampleQueues(p *Partition, dst []QueueSample, wait func() bool) []QueueSample {
	log, err := p.served.Ready()
	if err != nil || !p.tryLockState(wait) {
		return dst
	}
	defer p.unlockState()
	st, end := &p.state, log.Visible().Offset
	if st.broken != nil {
		return dst
	}
	if st.twins.stale() && st.due.Load() > st.now { // the scheduler reconciles twins that no request looks at
		st.due.Store(st.now)
		p.rt.scheduler.arm(p)
	}
	for _, q := range st.queues {
		q.extend(end)
		step := q.meter.last(int(activity.Step/activity.Interval)-1, st.now)
		counts, window := q.counts(), q.meter.last(pastIntervals, st.now)
		account, held := q.accountLines(&window), holdingsOf(counts)
		troubled := account[activity.Refused] > 0 || st.late.Load() != 0 || account.MayNeedAttention() || q.meter.longest.isLong(st.now)
		dst = append(dst, QueueSample{Generation: q.generation, Name: q.spec.Name, Counts: counts, Rates: step.rates(), Twin: q == st.twins.sqs,
			Eventful: troubled || held.backlog+window.failed()+window.expired+window.withdrawn()+window.damaged > 0, MayExpire: q.mayExpire()})
		q.meter.rotate(held, st.now)
		q.noteDying()
		q.workers.rotate()
		q.workers.forget(st.now - int64(workerMemory))
	}
	p.intake.rotate()
	return dst
}

// Detail says whether ReadQueue reads the disk.
type Detail bool

// The values of Detail.
const (
	ForState Detail = false // no: keys are left out, and ages are estimated
	InFull   Detail = true
)

// ReadQueue returns the activity of a queue, with no partitions if it cannot be read. It calls wait instead of blocking
// on state.mu.
func ReadQueue(p *Partition, generation uint32, detail Detail, wait func() bool) (r activity.Reading) {
	held := Held(p) // first, so that a job whose transaction ends meanwhile is not missed
	log, err := p.served.Ready()
	if err != nil || !p.tryLockState(wait) {
		return r
	}
	defer p.unlockState()
	q, now, end := p.state.queues[generation], p.state.now, log.Visible().Offset
	if q == nil || p.state.broken != nil {
		return r
	}
	q.extend(end)
	counts, settings, window := q.counts(), q.spec.Settings, q.meter.last(pastIntervals, now)
	r = activity.Reading{Partitions: 1, Ready: counts.Ready, Leased: counts.Leased, Retrying: counts.Retrying,
		Rates: window.rates(), Recent: q.meter.last(1, now).rates(), Handled: window.handled, HandlerSeconds: window.handlerNanos / 1e9,
		LastFinish: q.meter.ago(q.meter.finished, now), LastWorker: q.meter.ago(q.workers.left, now),
		Paused: settings.Paused(), Ordered: q.machine.LimitsKeys(), DeadLetters: q.holdsLetters.Load(),
		Limited: counts.Leased >= settings.Get(protocol.SettingMaxInFlight)}
	if window.length < activity.Interval {
		r.Unmeasured = r.Ready
	}
	r.Cancelled, r.Superseded = q.machine.Withdrawals()
	r.Suspended = q.suspendedRules()
	r.Transaction, r.Held = HoldingTransaction(p), held
	if unread, long := q.machine.UnreadKeys(); long {
		r.UnreadKeys, r.Latest = unread, settings.Get(protocol.SettingLatest) != 0
	}
	if q.backfill != nil {
		r.Backfills, r.BackfillFails = 1, p.backfillFails.Load()
	}
	q.readFindings(&r, &window)
	q.readWorkers(&r, now)
	switch {
	case detail == InFull:
		q.readWaits(&r, log, now)
	case len(r.Workers) > 0 && !r.Paused: // otherwise the state does not depend on them
		q.readWaits(&r, nil, now)
	}
	q.readAccount(&r, &window, detail)
	return r
}

// readWaits adds to r how long and why messages wait. With a nil log it reads nothing from the disk. state.mu is held.
func (q *queueState) readWaits(r *activity.Reading, log *storage.Log, now int64) {
	p, settings := q.part, q.spec.Settings
	if offset, ok := q.machine.OldestReady(); ok && !r.DeadLetters {
		r.Oldest = q.ageOf(log, offset, now)
	}
	if ttl := p.topic.Settings().TTL; ttl > 0 { // older messages have expired, even if that is not recorded yet
		r.Oldest = min(r.Oldest, ttl)
	}
	q.readObstacles(r, log, now)
	r.KeyInFlight, r.Quiet = settings.Get(protocol.SettingKeyInFlight), q.machine.KeyWaits().Quiet
	quiet := time.Duration(settings.Get(protocol.SettingQuiet)) * time.Millisecond
	r.NotReady = max(r.NotReady, min(quiet, r.Oldest)) // a quiet period is no wait for a worker
}
