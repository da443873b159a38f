package partition

import (
	"context"
	"regexp"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/queue"
)

// A suspect is a job whose lease was lost, so it may have killed its worker. A worker is given only a limited number of
// suspects at once, counted over all partitions, so that one bad job does not use up the attempts of the others.

// claim announces that a consumer is about to lease a suspect (see queue.Isolation). It is made before the other
// partitions are asked and dropped after the lease, so of two concurrent requests at least one sees the other.
type claim struct {
	holder   string
	consumer uint64 // see Consumer.process
	wanted   queue.Suspects
}

// quarantines reports whether the consumer's suspects are kept apart, so that a job that kills its worker does not take
// other jobs with it. SQS clients are exempt: they have no names of their own, and letting a lease expire is their only
// way to fail a job.
func (h *Consumer) quarantines() bool { return !activity.IsSQS(h.options.Holder) }

// endsInPID matches the default names of workers.
var endsInPID = regexp.MustCompile(`:\d+$`)

// process returns a number that tells apart worker processes with the same name, so that suspects are counted for each
// process. It is the consumer's number, or 0 if the name alone must do: a name that ends in a process ID is already
// unique, and a detached consumer's number changes with each receive.
func (h *Consumer) process() uint64 {
	if h.options.Detached || endsInPID.MatchString(h.options.Holder) {
		return 0
	}
	return h.options.Consumer
}

// checkSuspects finds out which suspects the worker already holds in any partition of the queue, and enters that in
// quarantine, so that the next lease can decide whether to give it another. The caller calls done after that lease.
func (h *Consumer) checkSuspects(quarantine *queue.Isolation) (done func()) {
	p := h.queue.part
	own := claim{h.options.Holder, h.process(), quarantine.Wanted}
	if quarantine.Batches { // a share consumer has one number for each gateway
		own.consumer = 0
	}
	st := p.lockState()
	q := h.queue.locked.In(st)
	quarantine.Checked, quarantine.Held = true, q.suspectsOf(own.holder, own.consumer)
	q.claims = append(q.claims, own)
	st.Unlock()
	if peers := p.rt.queuePeers.Load(); peers != nil && quarantine.Held.Last == 0 {
		quarantine.Held = quarantine.Held.Plus((*peers).Suspects(clusterapi.SuspectQuery{QueuePlace: q.peerAddress(), Holder: []byte(own.holder), Consumer: own.consumer}))
	}
	return func() {
		st := p.lockState()
		defer st.Unlock()
		i := slices.Index(q.claims, own)
		q.claims = slices.Delete(q.claims, i, i+1)
	}
}

// CountSuspects answers another partition that is about to give a worker a suspect, a job that may have killed its last
// worker. It returns the suspects that the worker holds or has claimed in this partition, and none if the partition is
// unavailable here.
func (p *Core) CountSuspects(generation uint32, holder string, consumer uint64) queue.Suspects {
	q, err := p.openQueue(context.Background(), numbered(generation), asItIs).lock(p.openAvailable)
	if err != nil {
		return queue.Suspects{}
	}
	defer q.state.Unlock()
	return q.suspectsOf(holder, consumer)
}

// suspectsOf counts the suspects that a worker holds in this partition, and those that it has claimed and is about to
// lease.
func (q *queueState) suspectsOf(holder string, consumer uint64) queue.Suspects {
	held := q.machine.SuspectsOf(holder, consumer, q.state.now)
	for _, c := range q.claims {
		if c.holder == holder && c.consumer == consumer {
			held = held.Plus(c.wanted)
		}
	}
	return held
}
