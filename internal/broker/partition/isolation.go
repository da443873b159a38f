package partition

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/internal/message/activity"
)

// claim announces that a consumer is about to lease a suspect (see queue.Isolation). It is made before the other
// partitions are asked and dropped after the lease, so of two concurrent requests at least one sees the other.
type claim struct {
	holder string
	wanted queue.Suspects
}

// isolates reports whether the consumer's suspects are kept apart. Those of SQS clients are not: they have no names of
// their own, and letting a lease expire is their only way to fail a job.
func (c *Consumer) isolates() bool { return !activity.IsSQS(c.options.Holder) }

// checkSuspects completes iso. The caller calls done after its lease. No lock is held.
func (c *Consumer) checkSuspects(iso *queue.Isolation) (done func()) {
	q, p := c.queue, c.queue.part
	own := claim{c.options.Holder, iso.Wanted}
	p.lockState()
	iso.Checked, iso.Held = true, q.suspectsOf(own.holder)
	q.claims = append(q.claims, own)
	p.unlockState()
	if peers := p.rt.queuePeers.Load(); peers != nil && iso.Held.Last == 0 {
		iso.Held = iso.Held.Plus((*peers).Suspects(seam.SuspectQuery{QueuePlace: q.place(), Holder: []byte(own.holder)}))
	}
	return func() {
		p.lockState()
		defer p.unlockState()
		i := slices.Index(q.claims, own)
		q.claims = slices.Delete(q.claims, i, i+1)
	}
}

// CountSuspects returns the suspects that a worker holds or has claimed; none if the partition is not served here.
func CountSuspects(p *Partition, generation uint32, holder string) (held queue.Suspects) {
	st, err := p.openServed()
	if err != nil {
		return held
	}
	defer p.unlockState()
	if q := st.queues[generation]; q != nil {
		return q.suspectsOf(holder)
	}
	return held
}

// suspectsOf is CountSuspects under state.mu.
func (q *queueState) suspectsOf(holder string) queue.Suspects {
	held := q.machine.SuspectsOf(holder, q.part.state.now)
	for _, c := range q.claims {
		if c.holder == holder {
			held = held.Plus(c.wanted)
		}
	}
	return held
}
