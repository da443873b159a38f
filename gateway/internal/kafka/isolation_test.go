package kafka

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// openNatively publishes values to orders in a transaction of the Go client, and leaves it open.
func (e *env) openNatively(values ...string) *client.Transaction {
	p, err := e.native.NewTransactionalProducer(e.t.Context(), "go")
	require.NoError(e.t, err)
	e.t.Cleanup(func() { _ = p.Close(e.t.Context()) })
	tx, err := p.Begin(e.t.Context())
	require.NoError(e.t, err)
	for _, value := range values {
		_, err := tx.Send(e.t.Context(), client.Message{Topic: "orders", Value: []byte(value)})
		require.NoError(e.t, err)
	}
	return tx
}

// fetchAt asks for more bytes than there are. With fewer, the response could end after the broker's first delivery.
func fetchAt(level isolation, offset int64) *kmsg.FetchRequest {
	q := fetchFrom(offset)
	q.MinBytes = q.MaxBytes
	q.IsolationLevel = int8(level)
	return q
}

func (s *socket) offsetWith(level isolation, millis int64) int64 {
	q := &kmsg.ListOffsetsRequest{Version: 7, IsolationLevel: int8(level),
		Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "orders", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: millis}}}}}
	r := s.ask(q).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
	require.NoError(s.t, kerr.ErrorForCode(r.ErrorCode))
	return r.Offset
}

func requireFetched(t *testing.T, got fetched, stable, visible int64, values ...string) {
	t.Helper()
	require.NoError(t, got.Err)
	require.Equal(t, values, valuesOf(got.Records))
	require.Equal(t, [2]int64{stable, visible}, [2]int64{got.LastStableOffset, got.HighWatermark})
}

func TestEachIsolationLevelHasItsOwnEnd(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			e.publishJobs("before")
			tx := e.openNatively("open")
			testenv.Sleep(time.Second)
			later := time.Now().UnixMilli()
			e.publishJobs("behind")

			committed, uncommitted := e.socket(), e.socket()
			requireFetched(t, committed.fetch(fetchAt(readCommitted, 0)), 1, 3, "before")
			requireFetched(t, committed.fetch(fetchAt(readCommitted, 1)), 1, 3)
			requireFetched(t, uncommitted.fetch(fetchAt(readUncommitted, 0)), 1, 3, "before", "open", "behind")
			requireFetched(t, uncommitted.fetch(fetchAt(readUncommitted, 3)), 1, 3)
			require.EqualValues(t, 3, uncommitted.offsetWith(readUncommitted, latest))
			require.EqualValues(t, 1, committed.offsetWith(readCommitted, latest))
			require.EqualValues(t, 2, uncommitted.offsetWith(readUncommitted, later))
			require.EqualValues(t, -1, committed.offsetWith(readCommitted, later))

			// What was read ahead at one level is not served at the other.
			one := fetchAt(readUncommitted, 0)
			one.MaxBytes = 1
			requireFetched(t, uncommitted.fetch(one), 1, 3, "before")
			require.Empty(t, uncommitted.fetch(fetchAt(readCommitted, 1)).Records)

			waiting := fetchAt(readCommitted, 1)
			waiting.MaxWaitMillis = 10_000
			committed.send(waiting)
			synctest.Wait()
			require.NoError(t, tx.Commit(t.Context()))
			requireFetched(t, committed.fetched(waiting)[0], 3, 3, "open", "behind")
		})
	}
}

func TestTheHighestTimestampOfCommittedRecordsIgnoresAnOpenTransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.publishJobs("before")
		testenv.Sleep(time.Second)
		e.openNatively("open")
		s := e.socket()
		require.EqualValues(t, 1, s.offsetWith(readUncommitted, highest)) // it extends the index
		require.EqualValues(t, 0, s.offsetWith(readCommitted, highest))
	})
}

func TestAbortedRecordsAtTheEndBecomeAControlBatch(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			require.NoError(t, e.openNatively("a", "b").Abort(t.Context()))
			testenv.Sleep(time.Second)
			s := e.socket()
			raw := s.ask(fetchAt(readCommitted, 0)).(*kmsg.FetchResponse).Topics[0].Partitions[0]
			options := kgo.ProcessFetchPartitionOpts{KeepControlRecords: true, IsolationLevel: kgo.ReadCommitted()}
			got, next := kgo.ProcessFetchPartition(options, &raw, kgo.DefaultDecompressor(), nil)
			require.NoError(t, got.Err)
			require.EqualValues(t, 2, next)
			require.Len(t, got.Records, 1)
			require.True(t, got.Records[0].Attrs.IsControl())
			require.Equal(t, []byte{0, 0, 0, 0}, got.Records[0].Key, "version 0 of an abort")

			e.publishJobs("c")
			requireFetched(t, s.fetch(fetchAt(readCommitted, 0)), 3, 3, "c")
			requireFetched(t, s.fetch(fetchAt(readUncommitted, 0)), 3, 3, "a", "b", "c")
		})
	}
}

func TestAFetchWithoutOFFSETSKeepsItsSubscriptionBehindAnOpenTransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.openNatively("a")
		e.broker.Fail("OFFSETS", 1<<30, protocol.Denied)
		s := e.socket()
		requireFetched(t, s.fetch(fetchAt(readUncommitted, 0)), 0, 1, "a")
		e.broker.Fail("SUBSCRIBE", 1<<30, protocol.Internal)
		requireFetched(t, s.fetch(fetchAt(readUncommitted, 1)), 0, 1)
	})
}
