package commits

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

func pendingAt(group string, offset uint64) txn.Pending {
	return txn.Pending{Producer: txn.Producer{ID: 1}, GroupOffset: protocol.GroupOffset{Group: group, Offset: offset}}
}

// gather leaves a commit of group g waiting behind one that is in flight.
func gather(c *Commits, offset uint64, mode CommitMode) {
	done := make(waitingCommit, 2)
	c.start(protocol.GroupOffset{Group: "other"}, "", AnyOffset, done, 0)
	c.start(protocol.GroupOffset{Group: "g", Offset: offset}, "", mode, done, 0)
}

func TestPendingOffsetWaitsForAnEarlierCommit(t *testing.T) {
	b := ready()
	gather(&b.Commits, 1, AnyOffset)
	_, err := b.appendPending(pendingAt("g", 5))
	require.ErrorIs(t, err, protocol.Throttled)
	b.log.flush()
	b.log.flush()
	_, err = b.appendPending(pendingAt("g", 5))
	require.NoError(t, err)
}

func TestMonotonicCommitDoesNotUndoATransactionThatEndsMeanwhile(t *testing.T) {
	b := ready()
	r := pendingAt("g", 5)
	_, err := b.appendPending(r)
	require.NoError(t, err)
	gather(&b.Commits, 1, Monotonic)
	require.NoError(t, b.EndTransaction(&txn.End{Producer: r.Producer, Commit: true}, b.log.Append))
	b.log.flush()
	b.log.flush()
	require.EqualValues(t, 5, b.State("g").Committed)
}

func TestPendingOffsetsAreLimited(t *testing.T) {
	b := ready()
	var err error
	for n := 0; err == nil && n <= maxMetadataBytes/kafkawire.MaxMetadata; n++ {
		r := pendingAt(fmt.Sprint("g", n), 1)
		r.Metadata = strings.Repeat("x", kafkawire.MaxMetadata)
		_, err = b.appendPending(r)
	}
	require.ErrorIs(t, err, protocol.TooLarge)
	require.NoError(t, b.EndTransaction(&txn.End{Producer: txn.Producer{ID: 1}}, b.log.Append))
	require.Zero(t, b.pending.bytes)
}

func TestAPendingOffsetIsAnsweredWhenItsFlushEnds(t *testing.T) {
	for _, failure := range []error{nil, errors.New("the disk has failed")} {
		b := ready()
		index, err := b.appendPending(pendingAt("g", 5))
		require.NoError(t, err)
		result := make(chan error, 1)
		b.notifyDurable(index, result)
		require.Empty(t, result)

		if b.log.failed = failure; failure == nil {
			b.log.flush()
		} else {
			b.log.parked.Wake(index)
		}
		require.Len(t, result, 1)
		require.Equal(t, failure, <-result)
	}
}
