package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/test/testenv"
)

// startWithOneProducer starts a broker whose topic orders has a place for one producer. displace stores one message of a
// transactional producer, which the others displace in turn.
func startWithOneProducer(t *testing.T, evicts bool) (e *env, displace func()) {
	e = start(t)
	e.createTopic("orders", 1)
	topic, err := e.broker.Broker.Topic("orders")
	require.NoError(t, err)
	topic.Partitions()[0].Inspect().Producers(func(table *producerstate.Table) {
		table.Limit = 1
		if evicts {
			table.Spare = 0
		}
	})
	p := e.rawProducer("nightly", explicit)
	return e, func() {
		e.broker.Advance(2 * producerstate.Settle)
		p.write("other")
		require.NoError(t, p.finish(true))
		testenv.Sleep(time.Second)
		e.broker.Advance(2 * producerstate.Settle)
	}
}

func (b *rawBatch) createdNow() *rawBatch {
	b.FirstTimestamp = time.Now().UnixMilli()
	return b
}

func TestADisplacedProducersRetryIsRecognized(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, displace := startWithOneProducer(t, false)
		s := e.socket()
		requireStoredAt(t, 0, s.produce(batchWith("a").numbered(0)))
		requireStoredAt(t, 1, s.produce(batchWith("b").numbered(1)))
		displace()
		e.gateways[0].restart()
		s = e.socket()
		requireStoredAt(t, 0, s.produce(batchWith("a").numbered(0)))
		requireStoredAt(t, 1, s.produce(batchWith("b").numbered(1)))
		requireStoredAt(t, 3, s.produce(batchWith("c").numbered(2)))
	})
}

func TestAnEvictedProducerContinuesWithNewBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, displace := startWithOneProducer(t, true)
		s := e.socket()
		requireStoredAt(t, 0, s.produce(batchWith("a").numbered(0)))
		displace()
		requireStoredAt(t, 2, s.produce(batchWith("c").createdNow().numbered(1)))
		displace()

		e.gateways[0].restart()
		s = e.socket()
		require.Equal(t, kerr.NotEnoughReplicas.Code, s.produce(batchWith("e").createdNow().numbered(2)).ErrorCode)
		require.Equal(t, kerr.NotEnoughReplicas.Code, s.produce(batchWith("f").createdNow().numbered(3)).ErrorCode)
		requireStoredAt(t, 4, s.produce(batchWith("e").createdNow().numbered(2)))
		requireStoredAt(t, 5, s.produce(batchWith("f").createdNow().numbered(3)))

		gapped := e.rawProducer("gapped", implicit)
		gapped.sequence = 1
		require.Equal(t, kerr.OutOfOrderSequenceNumber, gapped.result(gapped.request("g")))
	})
}

func TestAnEvictedProducersRetriesAreNotStored(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			e, displace := startWithOneProducer(t, true)
			s := e.socket()
			for sequence := range int32(6) {
				requireStoredAt(t, int64(sequence), s.produce(batchWith("a").numbered(sequence)))
			}
			displace()
			if restarts {
				e.gateways[0].restart()
				s = e.socket()
			}
			for _, sequence := range []int32{1, 1, 2, 3, 4, 5, 5} {
				require.Equal(t, kerr.UnknownServerError.Code, s.produce(batchWith("a").numbered(sequence)).ErrorCode)
			}
			s.produce(batchWith("new").numbered(6)) // a new gateway asks for a retry
			requireStoredAt(t, 7, s.produce(batchWith("new").numbered(6)))
		})
	}
}

func TestAClientContinuesAfterABatchInDoubt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, displace := startWithOneProducer(t, true)
		c := e.franz()
		require.NoError(t, e.produceOne(c, "orders"))
		displace()
		old := &kgo.Record{Topic: "orders", Timestamp: time.Now().Add(-time.Hour)}
		require.ErrorIs(t, c.ProduceSync(t.Context(), old).FirstErr(), kerr.UnknownServerError)
		next, err := c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).First()
		require.NoError(t, err)
		require.EqualValues(t, 2, next.Offset)
	})
}
