package broker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/modeltest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// failoverModel drives one replicated partition at random, and remembers what clients were told. An operation counts
// as confirmed only when the partition of its own term reports its index as committed.
type failoverModel struct {
	*testing.T
	c    *scriptedCluster
	g    *scriptedGroup
	rng  *rand.Rand
	held bool

	p        *Partition
	consumer *Consumer
	grants   []protocol.Grant
	pending  []unconfirmed

	sent, confirmed uint32           // sequence numbers of the producer
	due             map[string]int64 // delayed messages, by value
	tickets         map[string]uint64
	cancelled       map[string]bool
	leases          map[uint64]bool
	settled         map[uint64]protocol.SettleVerb // confirmed, by offset
	position        uint64                         // the highest confirmed commit of the group
	seen            []string                       // what a reader has read
	truncations     int
}

type unconfirmed struct {
	index   uint64
	confirm func()
}

func TestPartitionAgreesWithItsModelOverFailoversAndTruncations(t *testing.T) {
	seed := modeltest.Seed(t)
	for i := range uint64(modeltest.Steps(t, 12)) {
		scripted(t, func(t *testing.T, c *scriptedCluster) {
			m := &failoverModel{T: t, c: c, g: c.create("t"), rng: rand.New(rand.NewPCG(seed, i)), due: map[string]int64{},
				tickets: map[string]uint64{}, cancelled: map[string]bool{}, leases: map[uint64]bool{}, settled: map[uint64]protocol.SettleVerb{}}
			c.create("t.dlq")
			m.connect()
			for range 300 {
				m.step()
				synctest.Wait()
				m.confirm()
			}
			m.finish()
		})
	}
}

func (m *failoverModel) connect() {
	m.p, m.pending, m.sent, m.held = m.g.leader(), nil, m.confirmed, false
	m.consumer, _ = consume(m, m.p, group("g", uint64(protocol.SettingVisibility), 1000, uint64(protocol.SettingMaxAttempts), 255), 1)
}

func (m *failoverModel) after(index uint64, confirm func()) {
	m.pending = append(m.pending, unconfirmed{index, confirm})
}

func (m *failoverModel) confirm() {
	commit, err := m.p.DurableIndex()
	require.NoError(m, err)
	m.pending = slices.DeleteFunc(m.pending, func(u unconfirmed) bool {
		if u.index <= commit {
			u.confirm()
		}
		return u.index <= commit
	})
}

func (m *failoverModel) step() {
	switch n := m.rng.IntN(100); {
	case n < 22:
		m.publish()
	case n < 30:
		m.schedule()
	case n < 45:
		m.lease()
	case n < 62 && len(m.grants) > 0:
		m.settle([]protocol.SettleVerb{protocol.SettleAck, protocol.SettleAck, protocol.SettleDead, protocol.SettleRelease}[m.rng.IntN(4)])
	case n < 68:
		at := m.p.Visible().Offset
		done := make(waitingCommit, 1)
		m.p.StartCommit(protocol.GroupOffset{Group: "readers", Offset: at}, done, 0)
		if !m.held {
			require.NoError(m, <-done)
			m.position = at
		}
	case n < 76:
		elapse(time.Duration(m.rng.IntN(700)) * time.Millisecond)
	case n < 86:
		m.held = m.rng.IntN(4) > 0
		m.g.hold(m.held)
	case n < 90 && !m.held:
		require.NoError(m, m.p.core.SaveCheckpoint(true))
	case n < 93 && !m.held:
		m.cancel()
	case n < 95:
		m.c.group("t.dlq", 0).failOver(m.rng.IntN(2), 0)
	default:
		m.failOver()
	}
}

func (m *failoverModel) publish() {
	sequence := m.sent
	m.sent++
	r := m.p.AppendOnce([]storage.Entry{plainly(m, 7, 0, sequence, 1)}, true, nil)[0]
	require.NoError(m, r.Err)
	m.after(r.Index, func() { m.confirmed = max(m.confirmed, sequence+1) })
}

func (m *failoverModel) schedule() {
	value, due := fmt.Sprint("delayed ", len(m.due)), time.Now().UnixNano()+m.rng.Int64N(3*second)
	m.due[value] = due
	ticket, end, err := m.p.Schedule(delayed(m, due, value), true)
	require.NoError(m, err)
	m.after(end.Index, func() { m.tickets[value] = ticket })
}

func (m *failoverModel) cancel() {
	value := fmt.Sprint("delayed ", len(m.due)-1-m.rng.IntN(3))
	if ticket, ok := m.tickets[value]; ok {
		done, err := m.p.CancelScheduled(context.Background(), ticket)
		require.NoError(m, err)
		m.cancelled[value] = m.cancelled[value] || done
	}
}

func (m *failoverModel) lease() int {
	grants := lease(m, m.consumer, 1+m.rng.IntN(4))
	for _, g := range grants {
		require.False(m, m.leases[g.Lease], "lease id %x repeats", g.Lease)
	}
	for _, g := range grants {
		m.leases[g.Lease] = true
		for offset := g.Base; offset < g.End(); offset++ {
			require.NotContains(m, m.settled, offset, "a settled message is leased again")
		}
	}
	m.grants = append(m.grants, grants...)
	return len(grants)
}

// settle settles the oldest grant, which may be from an earlier term.
func (m *failoverModel) settle(verb protocol.SettleVerb) {
	g := m.grants[0]
	m.grants = m.grants[1:]
	var reply protocol.SettleReply
	index, err := m.consumer.Settle([]protocol.SettleItem{{Verb: verb, Lease: g.Lease, Base: g.Base, Records: g.Records}}, &reply)
	require.NoError(m, err)
	if len(reply.Refused) > 0 || verb == protocol.SettleRelease || index == 0 {
		return
	}
	m.after(index, func() {
		for offset := g.Base; offset < g.End(); offset++ {
			m.settled[offset] = verb
		}
	})
}

func (m *failoverModel) failOver() {
	m.read()
	commit, _ := m.p.DurableIndex()
	uncommitted := m.p.core.Log().Written().Index - commit
	keep := m.rng.Uint64N(uncommitted + 1)
	if keep < uncommitted {
		m.truncations++
	}
	m.g.failOver(m.rng.IntN(2), keep)
	m.connect()
	m.read()
	at, _ := m.p.Committed("readers")
	require.GreaterOrEqual(m, at, m.position)
	account(m, m.p, "g") // balances
}

// read checks that the log only grows for a reader, and that no delayed message is early.
func (m *failoverModel) read() {
	now := contents(m, m.p)
	require.GreaterOrEqual(m, len(now), len(m.seen))
	require.True(m, slices.Equal(m.seen, now[:len(m.seen)]), "a message that was read has changed")
	for _, value := range now[len(m.seen):] {
		require.LessOrEqual(m, m.due[value], time.Now().UnixNano())
	}
	m.seen = now
}

func (m *failoverModel) finish() {
	m.g.hold(false)
	elapse(time.Minute)
	m.confirm()
	m.grants = nil
	for m.lease() > 0 {
		for len(m.grants) > 0 {
			m.settle(protocol.SettleAck)
		}
	}
	synctest.Wait()
	m.read()
	require.Positive(m, m.truncations)

	count, sequence := map[string]int{}, uint32(0)
	for _, value := range m.seen {
		count[value]++
		if m.due[value] == 0 {
			require.Equal(m, fmt.Sprint("7.0.", sequence), value, "each sequence number is stored once, in order")
			sequence++
		}
		require.Equal(m, 1, count[value], value)
	}
	require.GreaterOrEqual(m, sequence, m.confirmed)
	for value := range m.tickets {
		require.Equal(m, m.cancelled[value], count[value] == 0, value)
	}

	counts, letters := account(m, m.p, "g"), contents(m, m.c.group("t.dlq", 0).leader())
	require.EqualValues(m, len(m.seen), counts.Acked+counts.Dead)
	require.Len(m, letters, int(counts.Dead))
	require.Len(m, slices.Compact(slices.Sorted(slices.Values(letters))), len(letters), "no message has two letters")
	for offset, verb := range m.settled {
		require.Equal(m, verb == protocol.SettleDead, slices.Contains(letters, m.seen[offset]), "offset %d", offset)
	}
}
