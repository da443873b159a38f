package partition

import (
	"cmp"

	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
)

const (
	// tickItems bounds the leases and retries that one step ends.
	tickItems = 1000
	// tickBytes is about how much of the jobs of expired leases one step reads. It checks that after every tickSlice leases.
	tickBytes, tickSlice = 4 << 20, 8
)

// shortage remembers that callbacks or due messages found no disk space. The rest of the step still runs, because
// leases and transactions must time out, and their records may use more of the reserve.
type shortage struct{ err error }

// setAside remembers a lack of space for the end of the step, and returns nil for it. It returns any other error.
func (s *shortage) setAside(err error) error {
	if !appender.LacksSpace(err) {
		return err
	}
	s.err = err
	return nil
}

// step is the work of the partition's timer. It ends expired leases and backoffs, publishes the delayed messages and
// recurring schedules that are due, and aborts transactions that have timed out. Each part does a limited amount, and
// more reports that some is left.
func (p *Core) step(now int64, pace *delaystate.Pace) (more bool, err error) {
	var short shortage
	ready, more, err := p.endLeases(now, &short)
	// Wake the log's readers, because endLeases may have appended callbacks.
	p.partLog.WakeTail(false)
	for _, q := range ready {
		q.refresh(true) // wakes a consumer, since jobs may be ready
	}
	if err != nil {
		return false, err
	}
	if more {
		pace.Full = true
	}
	again, err := p.delays.Fire(now, pace)
	err = short.setAside(err) // a lack of disk space must not stop the rest of the step
	if err == nil {
		more = more || again
		again, err = p.cron.Fire()
	}
	if err == nil {
		more = more || again
		again, err = p.coordinator.TimeOut()
	}
	err = cmp.Or(err, short.err)
	return more || again, err
}

// endLeases is the queues' part of the partition's timer. For each queue with something due, it ends expired leases and
// backoffs, stores the callbacks of finished batches, and begins a rewind that was waiting. It returns the queues whose
// consumers the caller must wake, and whether more is due. Callbacks that find no disk space are noted in short instead
// of failing the step.
func (p *Core) endLeases(now int64, short *shortage) (ready []*queueHandle, more bool, err error) {
	st, err := p.openStateForChange()
	if err != nil {
		return nil, false, err
	}
	defer st.UnlockAll()
	rebuildsBefore := st.rebuilds
	for _, q := range st.queues {
		if q == st.letterPair.letters && st.letterPair.stale() {
			// The dead-letter queue and its SQS queue may disagree. Advancing the first reconciles them.
			q.advanceAndExpire(now)
		} else if q.nextDue() > now && !q.flows.Batches.AnyDue() && !q.rewindIsDue() {
			continue
		}
		q.limiter.EndWaits(now)
		q.machine.Mark = q.deadLetterMark() // where a search for the letter of a message that dies now can begin
		st.record.Generation = q.generation
		if p.rt.Timers.Suspension().JustResumed() { // the process was suspended, so extensions may be waiting in the sockets
			q.machine.Prolong(now)
		}
		again := q.tick(now)
		// Leases have ended, so their workers have kept the queue in use until now.
		if len(st.record.Items) > 0 {
			p.topic.SubscriptionUsed(q.generation)
		}
		_, hasReady, err := st.appendSettled(q)
		if err != nil {
			return ready, false, err
		}
		moreBatches, err := q.advanceBatches()
		if err != nil {
			return ready, false, err
		}
		if q.rewindIsDue() {
			if err := q.beginRewindIfDue(); err != nil {
				return ready, false, err
			}
			hasReady = true
		}
		// A queue with batches may have cancelled parts, which frees their keys for other jobs.
		if hasReady || q.flows.Batches != nil && q.machine.Ready() > 0 {
			ready = append(ready, &q.queueHandle)
		}
		more = more || again || moreBatches
	}
	if st.rebuilds != rebuildsBefore { // a failed append has replaced the queues, so start again
		return nil, true, nil
	}
	for _, q := range st.queues {
		short.err = cmp.Or(short.err, q.flows.SpaceError())
	}
	return ready, more, nil
}
