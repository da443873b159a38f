package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func TestAMovedMessageFiresAtItsNewTime(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		move := func(ticket uint64, delay time.Duration) (bool, error) {
			return r.p.delays.Move(r.Context(), ticket, r.now()+int64(delay))
		}
		ticket := r.delayWithIDs(time.Second, "a")
		_, err := move(ticket, 2*protocol.MaxDelay)
		require.ErrorIs(r, err, protocol.TooLarge)
		moved, err := move(ticket, 10*time.Second)
		require.NoError(r, err)
		require.True(r, moved)
		interrupt(r)
		r.pass(9 * time.Second)
		require.Zero(r, r.end())
		r.pass(2 * time.Second)
		require.Equal(r, 1, r.end())

		moved, err = move(ticket, time.Second)
		require.NoError(r, err)
		require.False(r, moved)
		require.Equal(r, []protocol.TraceEventKind{protocol.TraceScheduled, protocol.TraceMoved, protocol.TraceFired, protocol.TraceRetained},
			r.traceKinds(protocol.Trace{Kind: protocol.TraceTicket, Offset: ticket}))
	})
}

func TestLargeMessagesThatAreDueTogetherAllFireOnce(t *testing.T) {
	withRunning(t, func(r *running) {
		const count, size = 4, 600 << 10 // more than one step reads
		for range count {
			batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(r.now() + int64(time.Second))}}
			require.NoError(r, batch.Add(nil, make([]byte, size), nil))
			run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
			require.NoError(r, err)
			_, _, err = r.p.Schedule(run, true)
			require.NoError(r, err)
		}
		page, err := r.p.delays.Peek(r.Context(), &jobwire.DelayedPeek{}, true)
		require.NoError(r, err)
		require.True(r, page.Items[0].Truncated)
		r.pass(5 * time.Second)
		require.Equal(r, count, r.end())
	})
}

func TestADelayedMessageOutlastsATrimOfItsRecord(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		ticket := r.delayWithIDs(10*time.Second, "a")
		publishKeys(r.T, r.p, 1000, "trimmed") // a trim relocates less than it frees
		_, err := r.p.retention.Trim(protocol.End, binding.Unlimited, retention.Erase)
		require.NoError(r, err)
		require.EqualValues(r, 1, r.p.partLog.Start())
		interrupt(r)
		r.pass(11 * time.Second)
		require.Equal(r, 2, r.end())

		page, err := r.p.delays.Read(r.Context(), &jobwire.DelayedRead{Index: ticket})
		require.NoError(r, err)
		require.EqualValues(r, 1, page.Items[0].Records)
		for _, m := range []protocol.Trace{{Kind: protocol.TraceTicket, Offset: ticket}, {Kind: protocol.TraceOffset, Offset: 1}} {
			require.Subset(r, r.traceKinds(m), []protocol.TraceEventKind{protocol.TraceScheduled, protocol.TraceFired})
		}
	})
}
