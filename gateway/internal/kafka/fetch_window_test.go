package kafka

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv"
)

const (
	longRoundTrip = 20 * time.Millisecond
	backlogValue  = 250 << 10 // bytes; four of them fit in the default limit of a partition
)

// backlogReader is a consumer of orders that takes a given time from a response to its next Fetch.
type backlogReader struct {
	socket  *socket
	offsets []int64
	change  func(*kmsg.FetchRequest) // nil = the default limits
}

// withBacklog creates orders, and publishes to its first partitions.
func (e *env) withBacklog(partitions, filled, messages int) {
	e.createTopic("orders", partitions)
	for i := range filled * messages {
		e.publishTo(i%filled, backlogValue)
	}
}

func (e *env) backlogReader(partitions int) *backlogReader {
	return &backlogReader{socket: e.socket(), offsets: make([]int64, partitions)}
}

// fetchAfter returns the number of messages of each partition, and checks that none is missing or repeated.
func (r *backlogReader) fetchAfter(pause time.Duration) (counts []int) {
	testenv.Sleep(pause)
	synctest.Wait()
	q := fetchFrom(r.offsets...)
	if r.change != nil {
		r.change(q)
	}
	r.socket.send(q)
	for i, f := range r.socket.fetched(q) {
		require.NoError(r.socket.t, f.Err)
		require.Equal(r.socket.t, r.offsets[i]+int64(len(f.Records)), f.next)
		r.offsets[i] = f.next
		counts = append(counts, len(f.Records))
	}
	return counts
}

// fourthResponse returns the counts of a response for which the window has had time to grow.
func (r *backlogReader) fourthResponse(pause time.Duration) []int {
	for range 3 {
		r.fetchAfter(pause)
	}
	return r.fetchAfter(pause)
}

func bytesOf(counts []int) (bytes int) {
	for _, n := range counts {
		bytes += n * backlogValue
	}
	return bytes
}

func TestFetchWindowFollowsTheRoundTrip(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.withBacklog(8, 8, 16)

		distant := e.backlogReader(8)
		require.Equal(t, slices.Repeat([]int{4}, 8), distant.fourthResponse(longRoundTrip), "every partition reaches its limit")

		distant.offsets[3] = 1
		require.Positive(t, distant.fetchAfter(longRoundTrip)[3]+distant.fetchAfter(longRoundTrip)[3], "after a seek")

		limited := e.backlogReader(8)
		limited.change = func(q *kmsg.FetchRequest) { q.MaxBytes = 6 << 20 }
		require.Equal(t, (6<<20)/backlogValue*backlogValue, bytesOf(limited.fourthResponse(longRoundTrip)))

		near := e.backlogReader(8)
		require.LessOrEqual(t, bytesOf(near.fourthResponse(time.Millisecond)), minWindow)
		require.LessOrEqual(t, bytesOf(near.fourthResponse(longRoundTrip)), minWindow, "a pause is not distance")

		slow := e.backlogReader(8)
		require.LessOrEqual(t, bytesOf(slow.fourthResponse(2*windowTime)), minWindow)

		testenv.Sleep(cursorIdle)
		e.requireNoMemoryInUse()
		require.Zero(t, e.gateways[0].memory.growing)
	})
}

func TestFetchGivesTheWindowToThePartitionsThatAreBehind(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.withBacklog(16, 1, 100)
		require.Equal(t, 4, e.backlogReader(16).fourthResponse(0)[0])

		raised := e.backlogReader(16)
		raised.change = func(q *kmsg.FetchRequest) { q.Topics[0].Partitions[0].PartitionMaxBytes = 6 << 20 }
		require.Equal(t, (6<<20)/backlogValue, raised.fourthResponse(longRoundTrip)[0])
	})
}

// The budget is that of a container of 256 MiB. The clients never change the order of their partitions.
func TestDistantConsumersShareTheMemoryAndStarveNoPartition(t *testing.T) {
	const memory, partitions, messages = 56 << 20, 12, 8
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.limitMemory(memory)
		e.withBacklog(partitions, partitions, messages)
		var readers []*backlogReader
		for range 6 {
			readers = append(readers, e.backlogReader(partitions))
		}
		for range 20 {
			testenv.Sleep(longRoundTrip)
			for _, r := range readers {
				r.change = func(q *kmsg.FetchRequest) { q.MaxWaitMillis = 0 }
				require.LessOrEqual(t, bytesOf(r.fetchAfter(0)), minWindow+memory/growthDivisor)
				synctest.Wait()
				used, _ := e.gateways[0].memory.state()
				require.LessOrEqual(t, used, memory/2)
			}
		}
		for _, r := range readers {
			require.Equal(t, slices.Repeat([]int64{messages}, partitions), r.offsets)
		}
		require.Zero(t, e.gateways[0].memory.growing, "all have caught up")
	})
}

func TestWindowsGrowByEqualPartsWhileThereIsMemory(t *testing.T) {
	const all = DefaultMemory / growthDivisor
	b := budget{limit: DefaultMemory}
	var first, second window
	require.Equal(t, all, b.allowGrowth(&first, 2*all))
	require.Equal(t, all/2, b.allowGrowth(&second, all))
	require.Equal(t, all/2, b.allowGrowth(&first, all))
	require.Zero(t, b.allowGrowth(&second, 0))
	require.Equal(t, all, b.allowGrowth(&first, all))
	b.kept = DefaultMemory/2 - all
	require.Zero(t, b.allowGrowth(&first, all))
}
