package kafka

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
)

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
		e.publish(client.Message{Partition: client.Partition(0), Value: []byte("small")})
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
		for _, p := range []uint32{1, 2, 3} {
			e.publish(client.Message{Partition: client.Partition(p), Value: []byte("dropped")})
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

		e.publish(client.Message{Partition: client.Partition(1), Value: make([]byte, 300<<10)})
		require.Equal(t, []int64{3, 1}, e.readBesideBusyPartition(s, 2))

		testenv.Sleep(cursorIdle)
		e.requireNoMemoryInUse()
	})
}

func TestShareFetchServesAMessageTooLargeToReadAheadBesideABusyPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.limitMemory(512 << 10)
		e.createTopic("orders", 2)
		e.ensureWorkers()
		k := e.taker()
		require.Empty(t, k.take(10))

		e.publish(client.Message{Partition: client.Partition(1), Value: make([]byte, 300<<10)})
		taken := 0
		for range 2 {
			e.publish(client.Message{Partition: client.Partition(0), Value: []byte("small")})
			testenv.Sleep(time.Second)
			k.take(10)
			taken += len(k.values)
		}
		require.Equal(t, 3, taken)
	})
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
			refill := func(p int) {
				e.publish(client.Message{Partition: client.Partition(uint32(p)), Value: make([]byte, sizes[p%len(sizes)])})
			}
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
