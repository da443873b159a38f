package partition

import (
	"cmp"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/health"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// tickItems bounds the leases and retries that one step ends.
	tickItems = 1000
	// tickBytes is about how much of the jobs of expired leases one step reads. It checks that after every tickSlice leases.
	tickBytes, tickSlice = 4 << 20, 8
)

// runTimers does one step if the partition is due. It reports whether more may be due, and how long to pause first. The
// caller arms the partition again.
func (p *Partition) runTimers() (more bool, pause time.Duration) {
	p.timer.turn.Lock()
	defer p.timer.turn.Unlock()
	now := p.rt.Now()
	needed, running := p.rt.scheduler.beginStep(p, now)
	if !needed {
		return false, 0
	}
	more, err := p.step(now)
	if p.Failed(p.served.Attempted(health.Timers, err)) {
		p.rt.Counts.ClockErrors.Add(1)
		p.late(now, err)
	} else if err != nil {
		p.state.due.Store(math.MaxInt64) // the next leader runs the timers
	}
	// The bursts of several partitions together get the share of the processor that one would get.
	took := time.Duration(p.rt.Now()-now) * time.Duration(max(1, running))
	return more, p.timer.pace.End(took)
}

// late postpones the partition's timers after a failed append.
func (p *Partition) late(now int64, err error) {
	if p.state.late.Swap(now) == 0 {
		p.rt.Log.Error("due messages are late", "topic", p.topic.Name(), "partition", p.number, "error", err)
	}
	p.state.due.Store(now + int64(env.RetryPause))
}

// shortage remembers that callbacks or due messages found no disk space. The rest of the step still runs, because
// leases and transactions must time out, and their records may use more of the reserve.
type shortage struct{ err error }

// setAside returns err, unless it is a lack of space.
func (s *shortage) setAside(err error) error {
	if !appender.LacksSpace(err) {
		return err
	}
	s.err = err
	return nil
}

// step ends leases, readies retries and fires delayed messages that are due.
func (p *Partition) step(now int64) (more bool, err error) {
	log, err := p.served.Ready()
	if err != nil {
		p.state.due.Store(math.MaxInt64)
		return false, nil // reported when the log could not be opened or was closed
	}
	var short shortage
	ready, more, err := p.endLeases(log, now, &short)
	p.WakeTail(false) // for callbacks
	for _, q := range ready {
		q.refresh(true)
	}
	if err != nil {
		return false, err
	}
	if more {
		p.timer.pace.Full = true
	}
	again, err := p.delays.Fire(now, &p.timer.pace)
	err = short.setAside(err)
	if err == nil {
		more = more || again
		again, err = p.fireCron(log)
	}
	if err == nil {
		more = more || again
		again, err = p.timeOutTransactions()
	}
	err = cmp.Or(err, short.err)
	if err == nil {
		p.state.late.Store(0)
	}
	return more || again, err
}

// endLeases processes the lease and retry timers that are due, and lists the queues that then have ready messages.
func (p *Partition) endLeases(log *storage.Log, now int64, short *shortage) (ready []*queueState, more bool, err error) {
	st, err := p.openStateForChange(log)
	if err != nil {
		return nil, false, err
	}
	defer p.unlockStateAll()
	built := st.built
	for _, q := range st.queues {
		if q == st.twins.letters && st.twins.stale() {
			q.advanceAndExpire(log, now)
		} else if q.next() > now && !q.batches.AnyDue() {
			continue
		}
		q.limiter.endWaits(now)
		q.machine.Mark = q.deadLetterMark()
		st.record.Generation = q.generation
		if p.rt.suspension.JustResumed() { // extensions may be waiting in the sockets
			q.machine.Prolong(now)
		}
		again := q.tick(now)
		if len(st.record.Items) > 0 { // their holders were consumers until now
			p.topic.SubscriptionUsed(q.generation)
		}
		_, able, err := p.appendSettled(log, q)
		if err != nil {
			return ready, false, err
		}
		moreBatches, err := p.advanceBatches(log, q)
		if err != nil {
			return ready, false, err
		}
		if able || q.batches != nil && q.machine.Ready() > 0 { // cancelled parts have freed their keys
			ready = append(ready, q)
		}
		more = more || again || moreBatches
	}
	if st.built != built {
		return nil, true, nil
	}
	for _, q := range st.queues {
		short.err = cmp.Or(short.err, q.waitingCallbacks.err)
	}
	return ready, more, nil
}
