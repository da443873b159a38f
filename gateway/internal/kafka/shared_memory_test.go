package kafka

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/test/testenv"
)

// sharingServer returns a server that has only its budget, and the memory of its process.
func sharingServer(limit int) (*Server, *clientmem.Budget) {
	s, process := &Server{memory: budget{limit: limit}}, clientmem.Unlimited()
	s.memory.share(process)
	return s, process
}

func TestSharedMemoryLetsGrowingRequestsFinish(t *testing.T) {
	const step, steps = 256 << 10, 4
	for _, limit := range []int{16 << 20, step} {
		testenv.Run(t, func(t *testing.T) {
			s, process := sharingServer(limit)
			testenv.FillBuffers(process, 0)
			var requests sync.WaitGroup
			for range 20 {
				requests.Go(func() {
					x := &exchange{conn: &conn{server: s}}
					defer x.release()
					for range steps {
						assert.NoError(t, x.reserve(t.Context(), step))
						assert.LessOrEqual(t, s.memory.used.Load(), int64(2*step*steps))
						time.Sleep(time.Millisecond)
					}
				})
			}
			requests.Wait()
			require.Zero(t, s.memory.used.Load())
		})
	}
}

func TestSharedMemoryDelaysALargeRequestAndThenRefusesIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, process := sharingServer(16 << 20)
		free := testenv.FillBuffers(process, 0)
		x := &exchange{conn: &conn{server: s}}
		require.ErrorContains(t, x.reserve(t.Context(), 2*largeRequest), clientmem.BufferSetting)
		require.ErrorIs(t, closeIfMemoryNeeded(x.conn), errSlowHolder)
		time.AfterFunc(time.Second, free)
		require.NoError(t, x.reserve(t.Context(), 2*largeRequest))
	})
}

func TestSharedMemoryIsNotBlockedByARequestThatWaits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, process := sharingServer(16 << 20)
		testenv.FillBuffers(process, 0)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for range 3 { // members of a group, none of which is answered before all have joined
			x := &exchange{conn: &conn{server: s}}
			require.NoError(t, x.reserve(ctx, 1<<20))
		}
	})
}

func TestSharedMemoryIsNotPromisedToTwoCopies(t *testing.T) {
	const size = 2 * largeRequest
	testenv.Run(t, func(t *testing.T) {
		s, process := sharingServer(16 << 20)
		first := &exchange{conn: &conn{server: s}}
		require.NoError(t, first.reserve(t.Context(), size))
		require.EqualValues(t, 2*size, process.InFlight(), "the buffer and its copy")
		require.NoError(t, first.reserve(t.Context(), size))
		require.EqualValues(t, 3*size, process.InFlight(), "a request copies one buffer at a time")

		first.unreserve(size)
		require.EqualValues(t, 2*size, process.InFlight())
		first.unreserve(size / 4)
		require.EqualValues(t, 2*(size-size/4), process.InFlight(), "a copy is no larger than what the request holds")
		first.unreserve(size - size/4)
		require.Zero(t, process.InFlight(), "a JoinGroup waits for long after it has returned its estimate")

		require.NoError(t, first.reserve(t.Context(), size))
		first.release()
		require.Zero(t, process.InFlight())
	})
}
