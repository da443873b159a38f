package txnidstate

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// process is a producer that sends one request at a time.
type process struct {
	id       string
	instance uint64
	raises   bool // it uses KIP-890; otherwise it binds each TXN_END to a serial, as the gateway does
	producer txn.Producer
	current  *transaction // nil between two
	fenced   bool
}

// transaction is what its producer believes, and what the partitions were told.
type transaction struct {
	by      *process
	serial  uint64
	begunIn map[txn.Target]bool
	outcome txn.State // Empty until it is decided
}

// model drives a Table as its owner does, and checks every Change against what the producers meant.
type model struct {
	*testing.T
	rng *rand.Rand
	now int64

	table      *Table
	checkpoint []byte
	log        []txn.Record // since the checkpoint
	serial     uint64

	processes []*process
	owners    map[string]*process
	open      map[string]*transaction
	late      []func() // copies of requests that are still on their way
	seen      map[string]int
}

func (m *model) input() Input { return Input{Now: m.now, Random: m.rng.Uint64()} }

// apply applies a change. by is the transaction that its request was sent for, if any.
func (m *model) apply(c *Change, by *transaction) {
	id := c.Entry.ID
	before, _ := m.table.Find(id)
	x := m.open[id]
	require.LessOrEqual(m, int(c.Entry.Producer.Epoch), txn.MaxEpoch)
	require.Positive(m, int64(c.Entry.Producer.ID))
	if before.Producer.ID != 0 && before.Producer.ID != c.Entry.Producer.ID {
		require.Zero(m, c.Entry.Producer.Epoch)
		m.seen["new producer ID"]++
	}
	if by != nil {
		require.Same(m, m.owners[id], by.by, "a zombie has changed the state")
		require.True(m, x == nil || x == by, "a late request has entered the next transaction")
		require.Equal(m, txn.Empty, by.outcome, "a transaction has changed after its decision")
	}
	switch {
	case c.Entry.State == txn.Open:
		require.Nil(m, c.End)
		m.open[id] = by
		for _, to := range c.Targets {
			by.begunIn[to] = true
		}
	case x != nil:
		require.ElementsMatch(m, slices.Collect(maps.Keys(x.begunIn)), c.Targets, "each partition with a BEGIN gets an END")
		require.Equal(m, before.Producer, c.End.Producer)
		require.Equal(m, c.Entry.Producer != before.Producer, c.End.NextEpoch > before.Producer.Epoch, "the partitions fence what the coordinator does")
		require.True(m, by != nil || !c.End.Commit, "only its producer commits a transaction")
		x.outcome = outcome(c.End.Commit)
		delete(m.open, id)
	default:
		require.Empty(m, c.Targets)
		if by != nil {
			by.outcome = txn.Aborted
		}
	}
	m.serial++
	r := txn.Record{Serial: m.serial, Input: c.Entry.AppendTo(nil)}
	for _, to := range c.Targets {
		r.Outputs = append(r.Outputs, txn.Output{Target: to})
	}
	m.log = append(m.log, r)
	m.table.Apply(c.Entry, &r)
}

// send delivers a request once or twice, as after a lost answer, and may leave a copy on its way.
func (m *model) send(request func() error, mayBeLate bool) error {
	if mayBeLate && m.rng.IntN(2) == 0 {
		m.late = append(m.late, func() { _ = request() }) // nobody waits for the answer
	}
	err := request()
	if m.rng.IntN(3) == 0 {
		require.Equal(m, err, request(), "a repeat gets the same answer")
	}
	return err
}

func (m *model) initialize(p *process) {
	request := txn.Init{Timeout: time.Duration(1+m.rng.IntN(60)) * time.Second, Instance: p.instance, Producer: p.producer}
	isNew := p.producer.ID == 0
	err := m.send(func() error {
		c, err := m.table.Init(p.id, "app", &request, m.input())
		if c != nil {
			require.True(m, isNew || m.owners[p.id] == p, "a zombie has taken the ID back")
			m.apply(c, nil)
			m.owners[p.id] = p
		}
		return err
	}, false)
	if m.refused(p, err) {
		return
	}
	e, _ := m.table.Find(p.id)
	require.NotEqual(m, p.producer, e.Producer)
	require.Nil(m, m.open[p.id])
	p.producer, p.current = e.Producer, nil
}

// refused checks that a producer is fenced if and only if another has its ID.
func (m *model) refused(p *process, err error) bool {
	p.fenced = m.owners[p.id] != p
	require.Equal(m, p.fenced, errors.Is(err, protocol.Fenced), "%v", err)
	if err != nil {
		m.seen[protocol.AsError(err).Code.Name()]++
	}
	return err != nil
}

func (m *model) add(p *process) {
	if p.current == nil {
		p.current = &transaction{by: p, begunIn: map[txn.Target]bool{}}
	}
	x, request := p.current, txn.Add{Producer: p.producer}
	var targets []txn.Target
	for range m.rng.IntN(4) {
		targets = append(targets, txn.Target{Topic: "t", ID: 1, Partition: m.rng.Uint32N(5)})
	}
	deliver := func() error {
		c, err := m.table.Add(p.id, &request, targets, m.input())
		if c != nil {
			m.apply(c, x)
		}
		return err
	}
	if p.raises && m.rng.IntN(8) == 0 { // the producer gives up waiting, and aborts
		m.late = append(m.late, func() { _ = deliver() }) // nobody waits for the answer
		m.end(p, false)
		return
	}
	// Without KIP-890, nothing can tell a late TXN_ADD from one of the next transaction.
	if err := m.send(deliver, p.raises); m.refused(p, err) {
		require.True(m, p.fenced || errors.Is(err, protocol.TransactionAborted), "%v", err)
		m.recover(p)
		return
	}
	e, _ := m.table.Find(p.id)
	x.serial = e.Serial
	for _, to := range targets {
		require.True(m, x.begunIn[to])
	}
}

// recover gets the epoch that follows an abort by the coordinator.
func (m *model) recover(p *process) {
	switch {
	case p.fenced:
	case p.raises && m.rng.IntN(2) == 0:
		m.end(p, false)
		require.Nil(m, p.current)
	default:
		m.initialize(p)
	}
}

func (m *model) end(p *process, commit bool) {
	x, request := p.current, txn.EndRequest{Producer: p.producer, Commit: commit, RaiseEpoch: p.raises}
	if !p.raises {
		request.Serial = x.serial
	}
	err := m.send(func() error {
		c, err := m.table.End(p.id, &request, m.input())
		if c != nil {
			m.apply(c, x)
		}
		if err == nil && x.outcome != txn.Empty {
			require.Equal(m, outcome(commit), x.outcome, "the answer contradicts the outcome")
		}
		return err
	}, true)
	if m.refused(p, err) {
		require.NotEqual(m, txn.Committed, x.outcome)
		m.recover(p)
		return
	}
	require.True(m, !commit || x.outcome == txn.Committed)
	m.seen[outcome(commit).String()]++
	e, _ := m.table.Find(p.id)
	require.Equal(m, p.raises, e.Producer != p.producer)
	p.producer, p.current = e.Producer, nil
}

func (m *model) pass(d time.Duration) {
	m.now += int64(d)
	for c := m.table.TimeOut(m.input()); c != nil; c = m.table.TimeOut(m.input()) {
		require.LessOrEqual(m, c.Entry.Deadline(), m.now)
		m.apply(c, nil)
		m.seen["timeout"]++
	}
	for id := range m.open {
		e, _ := m.table.Find(id)
		require.Greater(m, e.Deadline(), m.now)
	}
}

func (m *model) force(id string) {
	e, _ := m.table.Find(id)
	x := m.open[id]
	_ = m.send(func() error { // it is refused unless a transaction is open
		c, err := m.table.Abort(id, &txn.Force{Serial: e.Serial}, m.input())
		if c != nil {
			require.Same(m, x, m.open[id], "an operator has aborted a later transaction")
			m.apply(c, nil)
			m.seen["forced"]++
		}
		return err
	}, true)
}

// restart rebuilds the table from the checkpoint and the log.
func (m *model) restart() {
	next := new(Table)
	if m.checkpoint != nil {
		require.NoError(m, next.Restore(m.checkpoint))
	}
	for i := range m.log {
		var e Entry
		require.NoError(m, e.Decode(m.log[i].Input))
		next.Apply(&e, &m.log[i])
	}
	next.Resume(m.now)
	require.Equal(m, m.table.Memory(), next.Memory())
	require.Equal(m, m.table.Next(), next.Next())
	require.Equal(m, m.table.Len(), next.Len())
	for id, h := range m.table.byID {
		require.Equal(m, h.Entry, next.byID[id].Entry)
		require.Equal(m, h.targets, next.byID[id].targets)
		require.Equal(m, h.has, next.byID[id].has)
	}
	m.table = next
}

func (m *model) step() {
	id := fmt.Sprint("id", m.rng.IntN(3))
	m.processes = slices.DeleteFunc(m.processes, func(p *process) bool { return p.fenced })
	switch n := m.rng.IntN(100); {
	case n < 3 || len(m.processes) == 0:
		p := &process{id: id, instance: m.rng.Uint64(), raises: m.rng.IntN(2) == 0}
		m.processes = append(m.processes, p)
		m.initialize(p)
	case n < 10:
		m.pass(time.Duration(m.rng.IntN(10_000)) * time.Millisecond)
	case n < 12:
		m.force(id)
	case n < 14:
		m.checkpoint, m.log = m.table.AppendSnapshot(nil), nil
	case n < 17:
		m.restart()
	case n < 40 && len(m.late) > 0:
		i := m.rng.IntN(len(m.late))
		m.late[i]()
		m.late = slices.Delete(m.late, i, i+1)
	default:
		switch p := m.processes[m.rng.IntN(len(m.processes))]; {
		case n == 99:
			m.initialize(p)
		case p.current == nil || n < 70:
			m.add(p)
		default:
			m.end(p, n < 90)
		}
	}
}

func TestModelOfProducersLateRequestsAndRestarts(t *testing.T) {
	seen := map[string]int{}
	for seed := range uint64(60) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := &model{T: t, rng: rand.New(rand.NewPCG(seed, 82)), now: 1e18, table: new(Table), seen: seen,
				owners: map[string]*process{}, open: map[string]*transaction{}}
			worn := txn.Status{ID: "id0", Producer: txn.Producer{ID: 5, Epoch: txn.MaxEpoch - uint16(seed%8)}, Timeout: time.Second}
			m.apply(&Change{Entry: &Entry{Status: worn}}, nil)
			for range 600 {
				m.step()
			}
			m.pass(txn.DefaultMaxTimeout)
			require.Empty(t, m.open, "a transaction hangs")
			require.Zero(t, m.table.partitions)
		})
	}
	for _, event := range []string{"committed", "aborted", "timeout", "forced", "new producer ID", "FENCED", "TRANSACTION_ABORTED"} {
		require.Greater(t, seen[event], 20, event)
	}
}
