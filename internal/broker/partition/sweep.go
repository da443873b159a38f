package partition

import (
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// sweepFrames bounds the frames that one sweep looks at. Expired messages beyond them are found at delivery.
const sweepFrames = 10_000

// sweepKeySteps bounds how often one sweep takes state.mu to read the keys of a queue with the setting latest.
const sweepKeySteps = 8

// sweep is a search for expired and compacted messages at the head of a queue, so that its counts are current.
// It reads the log without state.mu, because publishers of marked frames need that lock.
type sweep struct {
	from, to   uint64 // offsets to search; afterwards, to is how far the search got
	expiries   bool   // false: look for compaction gaps only
	sweepEpoch uint64 // state.sweepEpoch when it began
	found      []expiredRange
	next       int64 // the earliest expiry still to come; 0 = none was seen
}

// expiredRange is a range of offsets that expired, or that compaction removed.
type expiredRange struct {
	base, end uint64
	vanished  bool
}

// sweepQueues sweeps the queues that match. The caller passes each result to queueState.applySweep. state.mu is not held.
func (p *Partition) sweepQueues(log *storage.Log, match func(*queueState) bool) map[*queueState]*sweep {
	var sweeps map[*queueState]*sweep
	st := p.lockState()
	for _, q := range st.queues {
		if s := q.neededSweep(log); s.from < s.to && match(q) {
			if sweeps == nil {
				sweeps = make(map[*queueState]*sweep)
			}
			sweeps[q] = new(s)
		}
	}
	p.unlockState()
	for q, s := range sweeps {
		s.run(log, p.rt.Now())
		q.prepareSweep(log, s)
	}
	return sweeps
}

// sweepQueue is sweepQueues for one generation, at a cost that does not grow with the number of queues.
func (p *Partition) sweepQueue(log *storage.Log, generation uint32) map[*queueState]*sweep {
	var s sweep
	q := p.lockState().queues[generation]
	if q != nil {
		s = q.neededSweep(log)
	}
	p.unlockState()
	if s.from >= s.to {
		return nil
	}
	s.run(log, p.rt.Now())
	q.prepareSweep(log, &s)
	return map[*queueState]*sweep{q: &s}
}

// neededSweep returns the sweep that the queue needs, whose range may be empty. state.mu is held.
func (q *queueState) neededSweep(log *storage.Log) sweep {
	if q.backfill != nil {
		return sweep{}
	}
	s := sweep{from: q.machine.Floor(), to: q.part.Stable().Offset, expiries: q.part.state.expires && !log.ClockAhead()}
	s.sweepEpoch = q.part.state.sweepEpoch
	if !s.expiries {
		s.from, s.to = max(s.from, q.whole), min(s.to, log.Gaps())
	}
	return s
}

func (s *sweep) run(log *storage.Log, now int64) {
	r := log.FrameReader()
	defer r.Close()
	offset := max(s.from, log.Start())
	for n := 0; offset < s.to && n < sweepFrames; n++ {
		end, expireAt, err := logread.ExpiryAt(log, r, offset, now)
		if err != nil {
			break // delivery reports the error
		}
		if vanished := expireAt == queue.Vanished; vanished || s.expiries && expireAt != 0 && expireAt <= now {
			s.found = append(s.found, expiredRange{offset, end, vanished})
		} else if expireAt > now && (s.next == 0 || expireAt < s.next) {
			s.next = expireAt
		}
		offset = end
	}
	s.to = min(offset, s.to)
}

// prepareSweep does the first steps of the superseding that applySweep must finish, and releases state.mu between them.
// After an error, it leaves the rest to applySweep. state.mu is not held.
func (q *queueState) prepareSweep(log *storage.Log, s *sweep) {
	p := q.part
	for step := 0; len(s.found) > 0 && step < sweepKeySteps; step++ {
		st, err := p.openStateForChange(log)
		if err != nil {
			return
		}
		if q.removed || q.spec.Settings.Get(protocol.SettingLatest) == 0 {
			p.unlockState()
			return
		}
		q.advanceAndExpire(log, st.now)
		done := q.supersede(log, st.now) || st.readError != nil
		_, ready, err := p.appendSettled(log, q)
		p.unlockState(q)
		q.wakeNext(ready)
		if done || err != nil {
			return
		}
	}
}

// applySweep records the result of a sweep, which may be nil, after advanceAndExpire. state.mu is held.
func (q *queueState) applySweep(s *sweep, now int64) {
	if s == nil {
		return
	}
	// A job replaces older ones even if it expires. A later sweep continues if there are too many keys to read now.
	if len(s.found) > 0 && !q.supersede(q.part.log, now) {
		s.next = now
		return
	}
	for _, r := range s.found {
		if r.vanished {
			q.vanish(r.base, r.end, now)
		} else {
			q.expire(r.base, r.end, now)
		}
	}
	if s.sweepEpoch == q.part.state.sweepEpoch {
		q.whole = max(q.whole, s.to)
	}
}

// forgetSweeps makes the queues look for gaps again. Compaction removes unsettled messages of share groups, also where
// a sweep has been, and a sweep records no gap under a lease.
func (p *Partition) forgetSweeps() {
	st := p.lockState()
	defer p.unlockState()
	st.sweepEpoch++
	for _, q := range st.queues {
		q.whole = 0
	}
}

// NoticeCompacted reports whether compaction has removed one of the granted messages before end. The caller then
// releases the grants, and the next lease skips the missing messages. state.mu is not held.
func NoticeCompacted(p *Partition, grants []protocol.Grant, end uint64) bool {
	found := p.compacted(grants, end)
	if found {
		p.forgetSweeps()
	}
	return found
}

// compacted is NoticeCompacted without its effect. A message that cannot be read counts as present.
func (p *Partition) compacted(grants []protocol.Grant, end uint64) bool {
	log, err := p.served.Ready()
	if err != nil {
		return false
	}
	r := log.FrameReader()
	defer r.Close()
	for _, g := range grants {
		for offset := g.Base; offset < min(g.End(), end); {
			next, expireAt, err := logread.ExpiryAt(log, r, offset, 0)
			if err != nil {
				return false
			}
			if expireAt == queue.Vanished {
				return true
			}
			offset = next
		}
	}
	return false
}
