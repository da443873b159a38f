package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// overdrawnBudget is a limit that each test exceeds with one kind of state.
const overdrawnBudget = 100 << 10

func TestJobIndexesBecomeCoarserWhenTheyOverdrawTheBudget(t *testing.T) {
	const blocks = 4000
	p := openPartition(t)
	idleState(p).tickets.Add(0, blocks*logindex.BlockKeys-1, logindex.Range{First: 1, Last: 9})
	p.shrink()
	p.shrink()
	require.Equal(t, blocks, idleState(p).tickets.Len())

	p.rt.Memory.SetLimit(overdrawnBudget)
	for range 5 {
		p.shrink()
	}
	require.Equal(t, blocks/4, idleState(p).tickets.Len())
	require.Equal(t, idleState(p).tickets.Memory(), p.memory.Bytes(budget.JobIndexes))
	require.Equal(t, []logindex.Range{{First: 1, Last: 9}}, idleState(p).tickets.Find(7))
}

// overdrawnProducers is how many producers overdrawProducers adds.
const overdrawnProducers = 500

// overdrawProducers returns a partition whose producers, with IDs from 1, have just sent and exceed the budget.
func overdrawProducers(t *testing.T) *Core {
	p := openPartition(t)
	for id := range uint64(overdrawnProducers) {
		require.NoError(t, sendFirst(t, p, id+1))
	}
	p.rt.Memory.SetLimit(overdrawnBudget)
	return p
}

// sendFirst appends the first batch of a producer.
func sendFirst(t *testing.T, p *Core, id uint64) error {
	return p.AppendOnce([]storage.Entry{batchOf(t, protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: id})}, false, nil)[0].Err
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestAClosedProducerFreesItsPlaceInAnOverdraft(t *testing.T) {
	p := overdrawProducers(t)
	p.rt.ClosedProducers = 1
	require.ErrorIs(t, sendFirst(t, p, 1001), protocol.Throttled)
	require.NoError(t, p.producers.Close(1))
	require.NoError(t, sendFirst(t, p, 1001))
	require.ErrorIs(t, sendFirst(t, p, 1002), protocol.Throttled)
	p.rt.Memory.SetLimit(budget.Unlimited)
	require.NoError(t, sendFirst(t, p, 1002))
}

func TestANamedProducerDoesNotEvictAnActiveOne(t *testing.T) {
	p := overdrawProducers(t)
	named := protocol.ProducerInit{ProducerID: 1001, Claim: 1}
	_, err := p.producers.Init(t.Context(), named)
	require.ErrorIs(t, err, protocol.Throttled)
	require.NoError(t, sendFirst(t, p, 1))
	require.EqualValues(t, overdrawnProducers, p.log.Written().Offset, "the retry was recognized")
	_, err = p.producers.Init(t.Context(), protocol.ProducerInit{ProducerID: 2, Claim: 1})
	require.NoError(t, err, "a known producer needs no new place")

	later := p.rt.Now() + int64(producerstate.Settle)
	p.rt.Now = func() int64 { return later }
	_, err = p.producers.Init(t.Context(), named)
	require.NoError(t, err)
	require.Equal(t, overdrawnProducers, p.producers.Len())
}
