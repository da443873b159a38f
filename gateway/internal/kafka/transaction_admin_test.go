package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv"
)

func (e *env) describeTransaction(id string) kmsg.DescribeTransactionsResponseTransactionState {
	r := e.socket().ask(&kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{id, id}}).(*kmsg.DescribeTransactionsResponse)
	require.Len(e.t, r.TransactionStates, 1)
	return r.TransactionStates[0]
}

func (e *env) describeProducers(partition int32) kmsg.DescribeProducersResponseTopicPartition {
	q := &kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: "orders", Partitions: []int32{partition}}}}
	return e.socket().ask(q).(*kmsg.DescribeProducersResponse).Topics[0].Partitions[0]
}

// listed returns the IDs and states of a response to ListTransactions.
func listed(r kmsg.Response) (list []string) {
	for _, s := range r.(*kmsg.ListTransactionsResponse).TransactionStates {
		list = append(list, s.TransactionalID+" "+s.TransactionState)
	}
	return list
}

// mark sends a marker for the producer to partition 0.
func (p *rawProducer) mark(commit bool) error {
	r := p.ask(&kmsg.WriteTxnMarkersRequest{Version: 1, Markers: []kmsg.WriteTxnMarkersRequestMarker{{ProducerID: p.producer, ProducerEpoch: p.epoch,
		Committed: commit, Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: "orders", Partitions: []int32{0}}}}}})
	return kerr.ErrorForCode(r.(*kmsg.WriteTxnMarkersResponse).Markers[0].Topics[0].Partitions[0].ErrorCode)
}

func (p *rawProducer) abortAsOperator() error { return p.mark(false) }

func TestAnOperatorFindsAndAbortsATransaction(t *testing.T) {
	inBothDialects(t, func(t *testing.T, e *env, d dialect) {
		e.createTopic("orders", 2)
		admin := e.franz()
		list := func(change func(*kmsg.ListTransactionsRequest)) []string {
			q := kmsg.NewPtrListTransactionsRequest()
			change(q)
			r, err := q.RequestWith(t.Context(), admin)
			require.NoError(t, err)
			return listed(r)
		}
		require.Empty(t, list(func(*kmsg.ListTransactionsRequest) {}))
		require.Equal(t, kerr.TransactionalIDNotFound.Code, e.describeTransaction("stuck").ErrorCode)

		e.rawProducer("idle", d)
		done, stuck := e.rawProducer("done", d), e.rawProducer("stuck", d)
		done.write("a")
		require.NoError(t, done.finish(true))
		testenv.Sleep(10 * time.Second)
		began := time.Now().UnixMilli()
		stuck.write("b", "c")
		require.NoError(t, stuck.add(partitionName{"orders", 1})[0])
		requireStoredAt(t, 3, e.socket().produce(batchWith("behind")))

		require.ElementsMatch(t, []string{"idle Empty", "done CompleteCommit", "stuck Ongoing"}, list(func(*kmsg.ListTransactionsRequest) {}))
		for _, filter := range []func(*kmsg.ListTransactionsRequest){
			func(q *kmsg.ListTransactionsRequest) { q.StateFilters = []string{"Ongoing"} },
			func(q *kmsg.ListTransactionsRequest) { q.StateFilters = []string{"Ongoing", "Dead", "unknown"} },
			func(q *kmsg.ListTransactionsRequest) { q.ProducerIDFilters = []int64{stuck.producer} },
			func(q *kmsg.ListTransactionsRequest) { q.TransactionalIDPattern = new("s.*|one") },
		} {
			require.Equal(t, []string{"stuck Ongoing"}, list(filter))
		}
		require.NotContains(t, list(func(q *kmsg.ListTransactionsRequest) { q.DurationFilterMillis = 5000 }), "stuck Ongoing")

		got := e.describeTransaction("stuck")
		require.Equal(t, []any{"Ongoing", int32(60_000), stuck.producer, []int32{0, 1}}, []any{got.State, got.TimeoutMillis, got.ProducerID, got.Topics[0].Partitions})
		require.InDelta(t, began, got.StartTimestamp, 1000)
		starts := map[int64][2]int64{}
		for _, p := range e.describeProducers(0).ActiveProducers {
			starts[p.ProducerID] = [2]int64{p.CurrentTxnStartOffset, int64(p.LastSequence)}
		}
		require.Equal(t, [2]int64{1, 1}, starts[stuck.producer])
		require.EqualValues(t, -1, starts[done.producer][0])
		require.Equal(t, kerr.UnknownTopicOrPartition.Code, e.describeProducers(2).ErrorCode)

		wrong := *stuck
		wrong.epoch++
		require.Equal(t, kerr.InvalidProducerEpoch, wrong.abortAsOperator())
		require.Equal(t, kerr.InvalidRequest, stuck.mark(true))
		require.Equal(t, []string{"a"}, e.settled())
		for range 2 {
			require.NoError(t, stuck.abortAsOperator())
			require.Equal(t, []string{"a", "behind"}, e.settled())
		}
		require.Equal(t, kerr.ProducerFenced, stuck.finish(true), "its other partitions must not commit")
	})
}

func TestDescribeProducersReadsAllPages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const producers = 1500
		e := start(t)
		e.createTopic("orders", 1)
		s := e.socket()
		for i := range int64(producers) {
			b := batchWith("a").numbered(0)
			b.ProducerID = 1 + i
			requireStoredAt(t, i, s.produce(b))
		}
		found := e.describeProducers(0).ActiveProducers
		require.Len(t, found, producers)
		for i, p := range found {
			require.EqualValues(t, 1+i, p.ProducerID)
		}
	})
}

// Its successor may hold the transaction by now.
func TestAnIsolatedLeaderDoesNotConfirmAnAbort(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 3)
		e.createTopic("orders", 1)
		p := e.rawProducer("shop", implicit)
		leader := e.cluster.Leader("orders", 0)
		p.ask = e.socketTo(e.gateways[leader.Index]).ask
		require.NoError(t, p.abortAsOperator(), "nothing is left to end")
		leader.Isolate()
		require.Equal(t, kerr.NotLeaderForPartition, p.abortAsOperator())
	})
}
