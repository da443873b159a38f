package partition

import (
	"github.com/millrace-mq/millrace/internal/broker/partition/backlog"
	"github.com/millrace-mq/millrace/protocol"
)

// backlogHost is the backlog.Host of a partition. Its backlog.Locked is the state.
type backlogHost struct{ p *Core }

func (h backlogHost) Lock() backlog.Locked { return h.p.lockState() }

func (st *state) Standstill() *backlog.Standstill { return &st.standstill }

func (st *state) LongestQueue(end uint64) (longest backlog.Queue, found bool) {
	for _, q := range st.queues {
		q.extend(st.part.served.Visible().Offset)
		c := q.machine.Counts()
		ahead := end - min(end, q.machine.End()+q.filter.Unrecorded())
		n := c.Ready + c.Leased + c.Retrying + ahead
		if !found || n > longest.Unsettled || n == longest.Unsettled && q.spec.Name < longest.Name {
			longest = backlog.Queue{Name: q.spec.Name, Unsettled: n, Paused: q.spec.Settings.Paused()}
			if q.filter.Active() {
				longest.Unread = ahead
			}
		}
		found = true
	}
	return longest, found
}

// Backlog measures the partition's backlog. It calls wait instead of blocking on the state's lock, unless wait is nil. ok is
// false if the partition is not served here, or wait gave up.
func (p *Core) Backlog(wait func() bool) (b protocol.Backlog, ok bool) {
	if p.served.Unavailable() != nil {
		return b, false
	}
	st := p.tryLockState(wait)
	if st == nil {
		return b, false
	}
	defer st.Unlock()
	return p.backlog.Measure(st), true
}

// expireBacklog records the expiries in the queues of a full partition. Without consumers nothing else would, and
// expired messages would keep it full.
func (p *Core) expireBacklog() {
	if !p.backlog.Capped() {
		return
	}
	if b, _ := p.Backlog(nil); b.Full > 0 {
		for _, q := range p.listQueues() {
			p.QueueInfo(q.generation, map[uint64]int{})
		}
	}
}
