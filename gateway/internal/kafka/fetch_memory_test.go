package kafka

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func (e *env) publishTo(partition, size int) {
	e.publish(client.Message{Partition: client.Partition(uint32(partition)), Value: make([]byte, size)})
}

// advance fetches from the offsets and moves them on. It returns the partitions that had records.
func (s *socket) advance(offsets []int64) (served []int) {
	q := fetchFrom(offsets...)
	s.send(q)
	for i, f := range s.fetched(q) {
		require.NoError(s.t, f.Err)
		require.Equal(s.t, offsets[i]+int64(len(f.Records)), f.next)
		offsets[i] = f.next
		if len(f.Records) > 0 {
			served = append(served, i)
		}
	}
	return served
}

// readBesideBusyPartition fetches three times, and returns the offsets that it reaches. Before each Fetch, a message of
// partition 0 is read ahead.
func (e *env) readBesideBusyPartition(s *socket, partitions int) []int64 {
	offsets := make([]int64, partitions)
	for range 3 {
		e.publishTo(0, 10)
		testenv.Sleep(time.Second)
		s.advance(offsets)
	}
	return offsets
}

func TestFetchResumesPartitionsBesideABusyOneAfterMemoryWasFull(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 4)
		s := e.socket()
		s.fetch(fetchFrom(0, 0, 0, 0))

		memory := &e.gateways[0].memory
		memory.add(DefaultMemory)
		for _, p := range []int{1, 2, 3} {
			e.publishTo(p, 10)
		}
		synctest.Wait()
		memory.add(-DefaultMemory)

		require.Equal(t, []int64{3, 1, 1, 1}, e.readBesideBusyPartition(s, 4))
	})
}

func TestFetchServesAMessageTooLargeToReadAheadBesideABusyPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.limitMemory(512 << 10)
		e.createTopic("orders", 2)
		s := e.socket()
		s.fetch(fetchFrom(0, 0))

		e.publishTo(1, 300<<10)
		require.Equal(t, []int64{3, 1}, e.readBesideBusyPartition(s, 2))

		testenv.Sleep(cursorIdle)
		e.requireNoMemoryInUse()
	})
}

func TestFetchServesAStarvedBatchBeyondItsLimitsFirst(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		s := e.withStarvedPartition()
		q := fetchFrom(1, 0)
		q.MaxBytes = 100 << 10
		s.send(q)
		require.Len(t, s.fetched(q)[1].Records, 1)
	})
}

// withStarvedPartition returns a consumer at the offsets 1 and 0. A small message of partition 0 is read ahead, and a
// large one of partition 1 was dropped.
func (e *env) withStarvedPartition() *socket {
	e.limitMemory(512 << 10)
	e.createTopic("orders", 2)
	s, offsets := e.socket(), make([]int64, 2)
	s.advance(offsets)
	e.publishTo(0, 10)
	e.publishTo(1, 600<<10)
	synctest.Wait()
	require.Equal(e.t, []int{0}, s.advance(offsets), "what is queued does not wait for memory")
	e.publishTo(0, 10)
	testenv.Sleep(memoryWait)
	return s
}

func TestFetchServesAStarvedPartitionAfterALongWaitForMemory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		s, q := e.withStarvedPartition(), fetchFrom(1, 0)
		memory := &e.gateways[0].memory
		memory.add(DefaultMemory)
		s.send(q)
		testenv.Sleep(subscribeTimeout + time.Second)
		memory.add(-DefaultMemory)
		require.Len(t, s.fetched(q)[1].Records, 1)
	})
}

func TestLoanHasRoomForSmallDeliveriesBeforeTheDroppedOne(t *testing.T) {
	k, _ := withCompressedBacklogs(t, 0, 0, 0)
	k.memory.conn.server.memory.limit = 0
	require.NoError(t, k.memory.borrow(t.Context(), &exchange{conn: k.memory.conn}))
	for _, size := range []int{10, protocol.MaxDeliver} {
		frames, _ := k.memory.allocate(size)
		require.Equal(t, size, len(frames))
	}
}

// Each Fetch serves the partition that has waited the longest, even if the client never changes their order.
func TestFetchServesEveryBusyPartitionAtAnyMemory(t *testing.T) {
	const partitions = 9
	sizes := []int{10, 100 << 10, 600 << 10}
	for _, memory := range []int64{4 << 20, 512 << 10, 1} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			e.limitMemory(memory)
			e.createTopic("orders", partitions)
			refill := func(p int) { e.publishTo(p, sizes[p%len(sizes)]) }
			for p := range partitions {
				refill(p)
			}
			s, offsets := e.socket(), make([]int64, partitions)
			for range 2 + partitions { // the second request notices what was dropped after the first
				for _, p := range s.advance(offsets) {
					refill(p)
				}
				testenv.Sleep(time.Second)
			}
			require.NotContains(t, offsets, int64(0), "with %d bytes", memory)
		})
	}
}

func TestCursorsRememberTheirWaitWhenALoanEnds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		k, cursors := withCompressedBacklogs(t, 2, 1, frameSize)
		behind, atEnd := cursors[0], cursors[1]
		behind.ends.Visible = 1
		for range 2 {
			require.False(t, behind.starved())
			k.dropReadAhead()
			testenv.Sleep(memoryWait / 2)
		}
		require.True(t, k.cursors[behind.key].starved())
		require.False(t, atEnd.starved())
	})
}

func TestStarvedPartitionsDoNotStarveOneThatIsReadAhead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.limitMemory(512 << 10)
		e.createTopic("orders", 4)
		s, offsets := e.socket(), make([]int64, 4)
		s.advance(offsets)
		var before int64
		for round := range 12 {
			if round == 4 { // by now, a large message fills each response
				before = offsets[0]
			}
			for p, size := range []int{10, 600 << 10, 600 << 10, 600 << 10} {
				e.publishTo(p, size)
			}
			testenv.Sleep(time.Second)
			q := fetchFrom(offsets...)
			q.MaxBytes = 100 << 10
			s.send(q)
			for i, f := range s.fetched(q) {
				offsets[i] = f.next
			}
		}
		require.Greater(t, offsets[0], before)
	})
}

func TestFetchCountsTheConversionOfALargeMessageUntilItIsRead(t *testing.T) {
	const size = 6 << 20
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicMaxMessageBytes(2*size))
		e.publishTo(0, size)
		s, q := e.socket(), fetchFrom(0)
		s.send(q)
		testenv.Sleep(time.Second)
		delivery, borrowed := bufferSize(size), minWindow
		require.GreaterOrEqual(t, e.usedMemory(), delivery+size)
		require.Less(t, e.usedMemory(), delivery+borrowed+size)
		require.Len(t, s.fetched(q)[0].Records, 1)
	})
}
