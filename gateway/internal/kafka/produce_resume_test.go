package kafka

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func (s *socket) requireRetriable(t *testing.T, sequences ...int32) {
	t.Helper()
	for _, sequence := range sequences {
		err := kerr.ErrorForCode(s.produce(batchWith("refused").numbered(sequence)).ErrorCode)
		require.True(t, kerr.IsRetriable(err), "sequence %d: %v", sequence, err)
	}
}

func TestProduceContinuesInANewTopicAfterBatchesThatTheClientGaveUp(t *testing.T) {
	for name, c := range map[string]struct {
		stored, reconnect bool
		refused           []int32
	}{
		"refused":        {stored: true, refused: []int32{1}},
		"retried":        {stored: true, refused: []int32{1, 2, 3, 1}},
		"never sent":     {stored: true},
		"new connection": {stored: true, refused: []int32{1}, reconnect: true},
		"first batches":  {refused: []int32{0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := start(t)
				e.createTopic("orders", 1)
				s := e.socket()
				if c.stored {
					requireStoredAt(t, 0, s.produce(batchWith("old").numbered(0)))
				}
				require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
				s.requireRetriable(t, c.refused...)
				if c.reconnect {
					e.broker.DropConnections()
					require.True(t, s.closed())
					s = e.socket()
				}
				e.createTopic("orders", 1)
				s.requireRetriable(t, 2, 3) // the client may still have sequence 1
				for range 2 {
					s.send(batchWith("a").numbered(2).request())
					s.send(batchWith("b").numbered(3).request())
					requireStoredAt(t, 0, s.produced())
					requireStoredAt(t, 1, s.produced())
				}
				require.Equal(t, kerr.OutOfOrderSequenceNumber.Code, s.produce(batchWith("late").numbered(1)).ErrorCode)
				require.Equal(t, []string{"a", "b"}, e.stored())
			})
		})
	}
}

func TestProduceReportsAGapInTheSameTopicAfterABatchThatTheClientGaveUp(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicMaxBacklog(1))
		s := e.socket()
		requireStoredAt(t, 0, s.produce(batchWith("a").numbered(0)))
		s.requireRetriable(t, 1)
		require.NoError(t, e.native.CommitGroup(t.Context(), "g", "orders", map[uint32]uint64{0: 1}))
		s.requireRetriable(t, 2)
		require.Equal(t, kerr.OutOfOrderSequenceNumber.Code, s.produce(batchWith("gap").numbered(2)).ErrorCode)
		require.Equal(t, []string{"a"}, e.stored())
	})
}

func TestProduceStoresABatchThatResumesTwiceOnlyOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		abandoned, current := e.socket(), e.socket()
		requireStoredAt(t, 0, abandoned.produce(batchWith("old").numbered(0)))
		requireStoredAt(t, 0, current.produce(batchWith("old").numbered(0)))
		require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		abandoned.requireRetriable(t, 1)
		current.requireRetriable(t, 1)
		e.createTopic("orders", 1)

		// Both are refused for their sequence, and resume after the same pause.
		abandoned.send(batchWith("a").numbered(1).request())
		current.send(batchWith("a").numbered(1).request())
		requireStoredAt(t, 0, abandoned.produced())
		requireStoredAt(t, 0, current.produced())
		requireStoredAt(t, 1, current.produce(batchWith("b").numbered(2)))
		require.Equal(t, []string{"a", "b"}, e.stored())
	})
}

func TestProduceAwaitsTheRetryOfANewEpoch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		s := e.socket()
		s.requireRetriable(t, 5)
		first, second := batchWith("a").numbered(0), batchWith("b").numbered(1)
		first.ProducerEpoch, second.ProducerEpoch = 1, 1
		require.Equal(t, kerr.UnknownTopicOrPartition.Code, s.produce(first).ErrorCode)
		e.createTopic("orders", 1)
		require.Equal(t, kerr.UnknownTopicOrPartition.Code, s.produce(second).ErrorCode)
		requireStoredAt(t, 0, s.produce(first))
		requireStoredAt(t, 1, s.produce(second))
	})
}

func TestOnlyARetryShowsTheOldestBatch(t *testing.T) {
	var l partitionWriter
	for i, step := range []struct {
		sequence        int32
		epoch           int16
		damaged, oldest bool
	}{
		{sequence: math.MaxInt32},
		{sequence: 1},
		{sequence: math.MaxInt32, oldest: true},
		{sequence: 1},
		{sequence: 1, oldest: true},
		{sequence: 9, damaged: true},
		{sequence: 1},
		{sequence: 1, epoch: 1},
	} {
		b := batchWith("a").numbered(step.sequence)
		b.ProducerEpoch = step.epoch
		require.Equal(t, step.oldest, l.arrive(&b.RecordBatch, !step.damaged), "step %d", i)
	}
}
