package partition

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/diskwatch"
)

// The functions of this file are the only source of a *state, and that is the only way to a *queueState, *consumerState
// or *poolState. So their methods always run with the lock. Code that keeps a queue or a consumer without the lock
// holds a handle, and gets the guarded value from it after locking:
//
//	st := p.lockState()
//	defer st.Unlock()
//	q := handle.locked.In(st)
//
// The lock is held across appends, but never across a wait for a commit or a socket.

// lockState locks the state and reads the clock.
func (p *Core) lockState() *state {
	st := p.state.Lock()
	st.readClock()
	return st
}

// tryLockState is lockState for monitoring, which must not hang when an append holds the lock on a stuck disk. While
// the lock is taken, it calls wait between attempts, and returns nil once wait returns false. With a nil wait it
// blocks.
func (p *Core) tryLockState(wait func() bool) *state {
	if wait == nil {
		return p.lockState()
	}
	for {
		if st := p.state.TryLock(); st != nil {
			st.readClock()
			return st
		}
		if !wait() {
			return nil
		}
	}
}

// openState locks the state for a caller that needs it to be valid. If the last rebuild from the log has failed, it
// tries that again first, and reports the partition as unavailable if it still fails. After an error the lock is not
// held.
func (p *Core) openState() (*state, error) {
	st := p.lockState()
	if st.broken == nil {
		return st, nil
	}
	if err := st.rebuildState(); err != nil {
		p.state.Unlock()
		if errors.Is(err, storage.ErrClosed) { // the partition is closing, and nothing is wrong with it
			return nil, p.partLog.At(err)
		}
		unavailable := p.partLog.At(fmt.Errorf("%w: cannot rebuild its queues: %w", code.ErrUnavailable, err))
		if read, ok := errors.AsType[*diskwatch.ReadError](err); ok && read.Retry {
			forClients := code.Of(read)
			forClients.Detail = code.Of(unavailable).Detail // it names the partition and the rebuild
			return nil, passingFailure{unavailable, forClients}
		}
		return nil, unavailable
	}
	p.rt.Log.Info("partition state rebuilt", "topic", p.topic.Name(), "partition", p.number)
	return st, nil
}

// passingFailure is a rebuild that has failed on a read that may succeed later. Clients get the error of that read, so
// that they try again. The usual error for an unavailable partition would stop their workers.
type passingFailure struct {
	error
	forClients *protocol.Error
}

func (e passingFailure) Unwrap() []error { return []error{e.forClients, e.error} }

// openAvailable is openState that fails if the partition is closed, could not be opened, or is led by another node.
func (p *Core) openAvailable() (*state, error) {
	if err := p.partLog.Unavailable(); err != nil {
		return nil, err
	}
	return p.openState()
}

// openStateForChange is openState for callers that change a queue before appending its record. After a failed append
// it tries a NOOP first, so that a failing disk does not cause a rebuild for every request.
func (p *Core) openStateForChange() (*state, error) {
	st, err := p.openState()
	if err != nil {
		return nil, err
	}
	if err := st.probeAppend(); err != nil {
		st.Unlock()
		return nil, err
	}
	return st, nil
}

// openAvailableForChange is openStateForChange that fails if the partition is unavailable, as openAvailable does.
func (p *Core) openAvailableForChange() (*state, error) {
	if err := p.partLog.Unavailable(); err != nil {
		return nil, err
	}
	return p.openStateForChange()
}

// openForConsumer locks the state for a consumer's operation, as openAvailableForChange does. If that fails, it also
// records which operation of the queue was refused, so that the queue's diagnosis can say why its workers get nothing
// done.
func (p *Core) openForConsumer(generation uint32, of activity.Operation) (*state, error) {
	st, err := p.openAvailableForChange()
	return st, p.noteRefused(generation, of, err)
}

// openStateForIDs is openState for callers that look up message IDs. An expired ID must not make a new message a
// duplicate, so it first removes those IDs. There may be many, so it releases the lock between steps.
func (p *Core) openStateForIDs() (*state, error) {
	for {
		st, err := p.openState()
		if err != nil || !st.ids.ExpireSome() {
			return st, err
		}
		st.Unlock()
	}
}

// listQueues returns the handles of the queues.
func (p *Core) listQueues() []*queueHandle {
	st := p.state.Lock()
	defer p.state.Unlock()
	list := make([]*queueHandle, 0, len(st.queues))
	for _, q := range st.queues {
		list = append(list, &q.queueHandle)
	}
	return list
}

// readClock sets state.now, the time that everything under this lock uses. If the system clock has been set since
// the last call, it moves the deadlines by the same amount, so that leases keep their durations.
func (st *state) readClock() {
	now, offset := st.part.rt.Clock.Read()
	st.now = now
	if by := offset - st.offset; env.ClockWasSet(by) {
		st.offset = offset
		st.shift(by)
		st.coordinator.Shift(by)
	}
}

// Unlock releases the lock for a caller that has changed no queue.
func (st *state) Unlock() { st.unlock() }

// unlock releases the state's lock after a change to the queues in touched. A change can create a deadline or use
// memory, so it first reports the memory to the budget, and it sets the partition's timer if something is now due
// earlier. It looks only at the touched queues, so its cost does not grow with the number of queues.
func (st *state) unlock(touched ...*queueState) {
	p := st.part
	old := p.timer.Due()
	due := min(old, st.delays.Next(), st.cron.Table.Next(), st.coordinator.Next())
	if st.copiesArrived { // redriven steps may have made batches due
		st.copiesArrived, due = false, min(due, st.now)
	}
	for _, q := range touched {
		due = min(due, q.endChange())
	}
	p.timer.SetDue(due)
	p.memory.Set(budget.Delays, st.delays.Memory())
	st.reportPriorities()
	st.release()
	if due < old {
		p.timer.Arm()
	}
}

// UnlockAll releases the lock for a caller that may have changed any queue. It recomputes the partition's timer from
// all of them, so unlike unlock it can also move the timer later.
func (st *state) UnlockAll() {
	p := st.part
	due := min(st.delays.Next(), st.cron.Table.Next(), st.coordinator.Next())
	for _, q := range st.queues {
		due = min(due, q.endChange())
	}
	old := p.timer.SetDue(due)
	p.memory.Set(budget.Delays, st.delays.Memory())
	st.measureSmallState()
	st.reportPriorities()
	st.release()
	if due != old {
		p.timer.Arm()
	}
}

// endChange does the bookkeeping for a changed queue before the state's lock is released. It updates the queue's
// statistics and its share of the memory budget, and returns when the partition's timer next has work for the queue.
func (q *queueState) endChange() int64 {
	if invariants.Enabled() {
		q.checkInvariants()
	}
	q.meter.NoteReturned(q.machine, q.state.now)
	q.reportMemory()
	q.noteSlots()
	return q.nextDue()
}

// release releases the mutex. If a dead letter was removed meanwhile, its key may have become free in the SQS queue of
// the dead-letter pair. The caller knows nothing of that queue, so release wakes its consumers.
func (st *state) release() {
	if invariants.Enabled() {
		st.checkInvariants()
	}
	if !st.letterPair.freedKeys {
		st.part.state.Unlock()
		return
	}
	st.letterPair.freedKeys = false
	q := st.letterPair.sqs
	ready := q.machine.Ready() > 0
	st.part.state.Unlock()
	q.refresh(ready)
}
