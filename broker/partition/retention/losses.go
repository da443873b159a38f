package retention

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// This file tells an operator what queues and groups lose with the messages that a trim or a lower limit removes.

// lossStep bounds the offsets whose jobs are counted while the state's lock is held.
const lossStep = 1 << 20

// LossesByTrim returns, in any number and order, what a trim to an offset takes from each queue, and from each of
// groups. Those are the groups of the whole topic, because a group also reads the partitions that do not know it yet.
func (r *Service) LossesByTrim(offset uint64, groups []string) (settingrules.Losses, error) {
	log, err := r.partLog.Ready()
	if err != nil {
		return settingrules.Losses{}, err
	}
	offset = min(offset, log.Written().Offset)
	return r.lossesBefore(offset, groups, func(Queue) uint64 { return offset })
}

// LossesByChange is LossesByTrim for a change of the topic's settings. All its counts are upper bounds if something may
// hold messages back.
func (r *Service) LossesByChange(changes protocol.TopicSettings, groups []string,
) (losses settingrules.Losses, err error) {
	e, err := r.excessAfter(changes)
	if err != nil {
		return losses, err
	}
	held, err := r.mayHoldBefore(e.Start, &e.settings, e.bySize < e.Start)
	if err != nil {
		return losses, err
	}
	losses, err = r.lossesBefore(e.Start, groups, func(q Queue) uint64 {
		switch {
		case e.settings.Policy == protocol.RetainInterest:
			return 0
		case q.Retains():
			return e.bySize
		}
		return e.Start
	})
	for i := range losses.Queues {
		losses.Queues[i].AtMost = losses.Queues[i].AtMost || held
	}
	return losses, err
}

// lossesBefore counts the messages before end that each group has not committed, and the unfinished jobs of each queue
// before the offset that jobsEnd returns for it.
func (r *Service) lossesBefore(end uint64, groups []string, jobsEnd func(Queue) uint64,
) (losses settingrules.Losses, err error) {
	for _, generation := range r.generations() {
		loss, err := r.lostJobs(generation, jobsEnd)
		if err != nil {
			return losses, err
		}
		if loss.Count > 0 {
			losses.Queues = append(losses.Queues, loss)
		}
	}
	for _, group := range groups {
		committed, _ := r.groups.Committed(group) // without a commit, a group's lag counts from the start
		from := max(committed, r.partLog.StreamStart())
		if from >= end {
			continue
		}
		// Like a lag, this is a bound: only reading would find the compacted messages, and those meant for a queue.
		if unread := end - from - r.tracker.CountAborted(from, end); unread > 0 {
			losses.Groups = append(losses.Groups, settingrules.Loss{Name: group, Count: unread, AtMost: true})
		}
	}
	return losses, nil
}

// lostJobs counts the unfinished jobs of a queue before the offset that jobsEnd returns. Messages that the queue has
// not taken yet all count, which makes the result an upper bound.
func (r *Service) lostJobs(generation uint32, jobsEnd func(Queue) uint64) (loss settingrules.Loss, err error) {
	for from, more := r.partLog.Start(), true; more; {
		st, err := r.host.Open()
		if err != nil {
			return loss, err
		}
		q, exists := st.Queue(generation)
		if !exists {
			st.Unlock()
			return settingrules.Loss{}, nil
		}
		end := jobsEnd(q)
		st.CatchUp(generation, end) // the machine's end says how far it has got
		from = min(max(from, q.Machine.Floor()), end)
		next := min(end, from+lossStep)
		if from < next {
			jobs, _ := q.Machine.Unsettled(from, next)
			loss = settingrules.Loss{Name: q.Spec.Name, Count: loss.Count + jobs, AtMost: next > q.Machine.End()}
		}
		st.Unlock()
		from, more = next, next < end
	}
	return loss, nil
}
