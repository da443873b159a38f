package partition

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/reading"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// endInPeer stores one message of a transaction in the peer, and ends the transaction.
func (r *running) endInPeer(commit bool) {
	require.NoError(r, r.endTransaction("id", r.openTransaction("id"), commit))
}

// readCommitted returns the offsets that a reader of committed messages gets, one frame at a time.
func (r *running) readCommitted() (offsets []int) {
	stretch := r.p.reader.Stretch(false)
	c, err := stretch.Seek(stretch.Start())
	require.NoError(r, err)
	for {
		before := c.Offset
		section, err := stretch.NextCommitted(&c, protocol.NoStop, 1)
		if errors.Is(err, reading.ErrAborted) {
			continue
		}
		require.NoError(r, err)
		size := section.Size
		section.Release()
		if size == 0 {
			return offsets
		}
		if c.Offset > before { // otherwise the frame was a control record
			offsets = append(offsets, int(c.Offset)-1)
		}
	}
}

func (r *running) countMessages() int {
	n, err := r.p.reader.CountMessages()
	require.NoError(r, err)
	return int(n)
}

func TestReadersAndQueuesGetOnlyCommittedMessages(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		target := r.peer
		target.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		r.endInPeer(true)
		r.endInPeer(false)
		r.endInPeer(true)
		open := r.openTransaction("open")
		r.endInPeer(false)
		target.publish("behind")
		interrupt(target)

		require.Equal(r, []int{0, 2}, target.readCommitted())
		require.Equal(r, []int{0, 2}, target.unsettled("q"))
		require.EqualValues(r, 2, target.p.tracker.CountAborted(0, 6))
		require.EqualValues(r, 1, target.p.tracker.CountAborted(2, 6))
		require.EqualValues(r, 2, target.p.tracker.Held().Messages)
		for position, want := range map[protocol.Position]uint64{protocol.End: 3, protocol.Last(1): 2, protocol.Last(2): 0} {
			offset, err := target.p.reader.Stretch(false).Resolve(position)
			require.NoError(r, err)
			require.Equal(r, want, offset, position)
		}

		require.NoError(r, r.endTransaction("open", open, true))
		require.Equal(r, []int{0, 2, 3, 5}, target.readCommitted())
		require.Equal(r, []int{0, 2, 3, 5}, target.unsettled("q"))
	})
}

func TestAFollowerServesOnlyWhereNoTransactionMatters(t *testing.T) {
	withRunning(t, func(r *running) {
		mayServe := func(from uint64) bool {
			_, ok := r.peer.p.FollowerMayServe(from)
			return ok
		}
		require.True(r, mayServe(0))
		r.endInPeer(false)
		require.False(r, mayServe(1), "another transaction is likely to follow")
		r.pass(time.Minute)
		require.True(r, mayServe(1))
		require.False(r, mayServe(0))
		r.openTransaction("id")
		r.peer.crash()
		require.False(r, mayServe(1))
	})
}

func TestTooManyAbortedMessagesAreRemovedFromTheLog(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		target := r.peer
		target.checkpointBytes = 16 // scales the limit down to one aborted range
		target.crash()
		target.addQueue(1, protocol.SubscriptionSpec{Name: "q"})
		for range 3 {
			r.endInPeer(false)
			r.endInPeer(true)
		}
		require.True(r, target.p.tracker.TooManyAborted())
		target.maintain()
		require.False(r, target.p.tracker.TooManyAborted())

		interrupt(target)
		require.Equal(r, 3, target.countMessages())
		require.Equal(r, []int{1, 3, 5}, target.unsettled("q"))
	})
}

func TestATrimToTheLastMessagesCountsOnlyCommittedOnes(t *testing.T) {
	withRunning(t, func(r *running) {
		target := r.peer
		target.publish("old")
		require.NoError(r, target.p.log.Seal())
		p := r.openTransaction("id")
		require.NoError(r, target.p.log.Seal())
		target.publish("new")
		_, err := target.p.retention.Trim(protocol.Last(1), binding.Unlimited, retention.Erase)
		require.NoError(r, err)
		require.Zero(r, target.p.partLog.Start(), "messages that may be aborted are not among the last")

		require.NoError(r, r.endTransaction("id", p, true))
		it, err := target.p.retention.Trim(protocol.Last(1), binding.Unlimited, retention.Erase)
		require.NoError(r, err)
		require.EqualValues(r, 2, it.Start)
		require.Equal(r, []int{2}, target.readCommitted())
		_, err = target.p.reader.Stretch(false).Seek(1)
		require.Error(r, err)
	})
}
