package queue

import (
	"math/rand/v2"

	"github.com/millrace-mq/millrace/protocol"
)

// model is the naive reference: every message has a state of its own, and nothing is a range.
type model struct {
	c      Config
	start  uint64
	floor  uint64
	msgs   []modelMessage // from start on
	leases map[uint64]*modelLease
	count  [8]uint64 // by state
	leased map[uint64]int
	holder map[uint64]string
}

type modelMessage struct {
	state    protocol.MessageState
	dying    bool
	lane     protocol.Lane
	attempts uint16
	lease    uint64
	due      int64 // of a pause
	expireAt int64
	key      uint64 // 0 = none
}

type modelLease struct {
	consumer   uint64
	base, size uint64
	due        int64
	deadline   int64
}

func newModel(start uint64, c Config) *model {
	return &model{c: c, start: start, floor: start, leases: map[uint64]*modelLease{}, leased: map[uint64]int{}, holder: map[uint64]string{}}
}

func (m *model) end() uint64                    { return m.start + uint64(len(m.msgs)) }
func (m *model) at(offset uint64) *modelMessage { return &m.msgs[offset-m.start] }

func (m *model) add(x modelMessage) {
	x.state = protocol.StateReady
	m.count[x.state]++
	m.msgs = append(m.msgs, x)
}

// set gives a message another state; what it had with a lease ends.
func (m *model) set(offset uint64, state protocol.MessageState) *modelMessage {
	x := m.at(offset)
	m.count[x.state]--
	m.count[state]++
	if x.state == protocol.StateLeased {
		m.leased[m.leases[x.lease].consumer]--
	}
	x.state, x.dying = state, false
	for m.floor < m.end() && m.at(m.floor).state >= protocol.StateAcked {
		m.floor++
	}
	return x
}

func (m *model) counts() protocol.QueueCounts {
	n := &m.count
	return protocol.QueueCounts{Accepted: uint64(len(m.msgs)), Ready: n[1], Leased: n[2], Retrying: n[3], Acked: n[4], Dead: n[5], Expired: n[6]}
}

// pending tells whether a lease still has all of [base, end).
func (m *model) pending(lease, base, end uint64) bool {
	for o := base; o < end; o++ {
		if x := m.at(o); x.state != protocol.StateLeased || x.lease != lease {
			return false
		}
	}
	return true
}

// alive tells whether a lease has anything left.
func (m *model) alive(id uint64) bool {
	l := m.leases[id]
	if l == nil {
		return false
	}
	for o := l.base; o < l.base+l.size; o++ {
		if x := m.at(o); x.state == protocol.StateLeased && x.lease == id {
			return true
		}
	}
	return false
}

// expect says which code a settle must be answered with.
func (m *model) expect(consumer uint64, it *protocol.SettleItem) protocol.Code {
	l, end := m.leases[it.Lease], it.Base+uint64(it.Records)
	switch {
	case it.Verb < 1 || it.Verb > 6, len(it.Reason) > protocol.MaxReason, it.Verb == protocol.SettleExtend && it.Millis > 12*3600*1000,
		it.Verb != protocol.SettleExtend && it.Records == 0:
		return protocol.BadRequest
	case !m.alive(it.Lease), l.consumer != consumer:
		return protocol.LeaseLost
	case it.Records > 0 && (it.Base < l.base || end > l.base+l.size):
		return protocol.BadRequest
	case it.Verb != protocol.SettleExtend && !m.pending(it.Lease, it.Base, end):
		return protocol.LeaseLost
	}
	return protocol.OK
}

// become does what an item of a record says to one message.
func (m *model) become(offset uint64, s *protocol.Settled) {
	switch s.Verb {
	case protocol.SettledAcked:
		m.set(offset, protocol.StateAcked)
	case protocol.SettledDead:
		m.set(offset, protocol.StateDead)
	case protocol.SettledExpired:
		m.set(offset, protocol.StateExpired)
	case protocol.SettledDying:
		m.set(offset, protocol.StateRetrying).dying = true
	case protocol.SettledReleased:
		m.set(offset, protocol.StateReady).attempts = s.Attempts
	case protocol.SettledSnoozed:
		snoozed := m.set(offset, protocol.StateRetrying)
		snoozed.due, snoozed.attempts = int64(s.At), s.Attempts
	case protocol.SettledRetry, protocol.SettledLost:
		if s.At == 0 {
			m.set(offset, protocol.StateReady)
		} else {
			m.set(offset, protocol.StateRetrying).due = int64(s.At)
		}
	}
}

// oneOf returns one of the leases at random, or an id that never was.
func (m *model) oneOf(r *rand.Rand) (uint64, *modelLease) {
	for try := 0; try < 8 && m.floor < m.end(); try++ {
		o := m.floor + r.Uint64N(m.end()-m.floor)
		if x := m.at(o); x.state == protocol.StateLeased {
			return x.lease, m.leases[x.lease]
		}
	}
	return r.Uint64N(1000), &modelLease{base: m.floor, size: 5}
}

// oldestReady is the lowest offset that is ready.
func (m *model) oldestReady() (uint64, bool) {
	for o := m.floor; o < m.end(); o++ {
		if m.at(o).state == protocol.StateReady {
			return o, true
		}
	}
	return 0, false
}

// checkOldest compares the oldest message that is ready.
func (r *modelCheck) checkOldest(step int) {
	oldest, ready := r.q.OldestReady()
	if at, ok := r.m.oldestReady(); at != oldest || ok != ready {
		r.fatalf("step %d: oldest ready %d %t, want %d %t", step, oldest, ready, at, ok)
	}
}
