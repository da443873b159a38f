package commits

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
)

// log is one that is flushed when the test says so.
type log struct {
	records int
	durable uint64
	full    error
	failed  error
	parked  wait.List
}

func (l *log) Append([]byte) (uint64, error) {
	if l.full != nil {
		return 0, l.full
	}
	l.records++
	return uint64(l.records), nil
}

func (l *log) DurableIndex() (uint64, error) { return l.durable, l.failed }

func (l *log) AwaitDurable(w *wait.Waiter, index uint64) (bool, error) {
	if l.durable >= index || l.failed != nil {
		return false, nil
	}
	return l.parked.Park(w, index)
}

func (l *log) At(err error) error { return err }

func (l *log) flush() {
	l.durable = uint64(l.records)
	l.parked.Wake(l.durable)
}

// bench is the commits of a partition on such a log.
type bench struct {
	Groups
	log     log
	commits atomic.Uint64
	records atomic.Uint64
	told    map[int]error
}

func ready() *bench {
	b := &bench{told: make(map[int]error)}
	b.Init(&b.log, offset.NewTable().Partition(1, 0), &b.commits, &b.records)
	return b
}

func (b *bench) Committed(item int, err error) { b.told[item] = err }

func (b *bench) start(item int, group string, epoch uint32, at uint64) {
	b.Commits.start(protocol.GroupOffset{Group: group, Offset: at, Epoch: epoch}, "", AnyOffset, b, item)
}

func TestAMonotonicCommitNeverMovesAGroupBack(t *testing.T) {
	b := ready()
	monotonic := func(item int, at uint64) {
		b.Commits.start(protocol.GroupOffset{Group: "g", Offset: at}, "", Monotonic, b, item)
	}
	monotonic(0, 5)
	monotonic(1, 3) // below what is appended
	require.Empty(t, b.told, "the higher position is not durable yet")
	b.log.flush()
	require.EqualValues(t, 5, b.State("g").Committed)
	monotonic(2, 9)
	monotonic(3, 7) // below what is gathered
	b.log.flush()
	b.log.flush()
	require.Equal(t, map[int]error{0: nil, 1: nil, 2: nil, 3: nil}, b.told)
	require.EqualValues(t, 9, b.State("g").Committed)
	b.start(4, "g", 0, 2)
	require.EqualValues(t, 2, b.State("g").Committed)
}

func TestCommitsThatArriveDuringAFlushAreAnsweredByTheNext(t *testing.T) {
	b := ready()
	b.start(0, "g", 0, 1)
	for i := 1; i <= 100; i++ {
		b.start(i, "g", 0, uint64(i))
	}
	require.Empty(t, b.told)
	require.Equal(t, 1, b.log.records)
	require.EqualValues(t, 1, b.State("g").Committed)
	b.log.flush()
	require.Equal(t, map[int]error{0: nil}, b.told)
	require.Equal(t, 2, b.log.records, "one record for all of them")
	b.log.flush()
	require.Len(t, b.told, 101)
	require.EqualValues(t, 100, b.State("g").Committed)
	require.EqualValues(t, 101, b.commits.Load())
	require.EqualValues(t, 2, b.records.Load())
}

func TestACommitThatIsNotAppendedChangesNothing(t *testing.T) {
	b := ready()
	b.log.full = protocol.NoSpace
	b.start(0, "g", 0, 1)
	require.ErrorIs(t, b.told[0], protocol.NoSpace)
	require.Equal(t, offset.None, b.State("g").Committed)
	require.False(t, b.Any())
	b.log.full = nil
	b.start(1, "g", 0, 1)
	gone := errors.New("the disk is gone")
	b.log.failed = gone
	b.log.parked.Wake(1 << 60)
	require.ErrorIs(t, b.told[1], gone, "what the log says is told")
	require.True(t, b.Newer(0))
}

func TestAnOwnerFencesClaimsAndWhatWasGathered(t *testing.T) {
	b := ready()
	b.start(0, "g", 0, 1)
	b.start(1, "g", 0, 3)
	var why error
	_, err := b.Commits.Claim("g", 0, func(err error) { why = err })
	require.NoError(t, err)
	require.Equal(t, 1, b.Claimed())
	_, _, err = b.Own(&protocol.OwnerRecord{Group: "g", Member: 9, Epoch: 1}, nil)
	require.NoError(t, err)
	require.ErrorIs(t, why, protocol.Fenced)
	require.Zero(t, b.Claimed())
	b.log.flush()
	b.log.flush()
	require.NoError(t, b.told[0], "it is in the log before the owner")
	require.ErrorIs(t, b.told[1], protocol.Fenced)
	_, err = b.Commits.Claim("g", 0, func(error) {})
	require.ErrorIs(t, err, protocol.Fenced)
	offsets, owners := b.Snapshot()
	require.Equal(t, []protocol.GroupOffset{{Group: "g", Offset: 1}}, offsets)
	require.Equal(t, []protocol.OwnerRecord{{Group: "g", Member: 9, Epoch: 1}}, owners)
}

func TestAForgottenGroupRefusesWhatWasGathered(t *testing.T) {
	b := ready()
	b.start(0, "g", 0, 1)
	b.start(1, "g", 0, 2) // gathered
	b.start(2, "h", 0, 3) // with it
	var why error
	_, err := b.Commits.Claim("g", 0, func(err error) { why = err })
	require.NoError(t, err)
	index, err := b.Forget("g")
	require.NoError(t, err)
	require.EqualValues(t, 2, index)
	require.ErrorIs(t, why, protocol.Fenced)
	require.Zero(t, b.Claimed())
	require.Equal(t, offset.None, b.State("g").Committed)
	b.log.flush()
	b.log.flush()
	require.Equal(t, []error{nil, nil}, []error{b.told[0], b.told[2]})
	require.ErrorIs(t, b.told[1], protocol.Fenced, "it would bring the group back")
	require.Equal(t, offset.None, b.State("g").Committed)
	require.EqualValues(t, 3, b.State("h").Committed)
	index, err = b.Forget("g")
	require.NoError(t, err)
	require.Zero(t, index, "it is not here, and nothing is written")
	require.Equal(t, 3, b.log.records)
	b.start(3, "g", 0, 5)
	b.log.flush()
	require.NoError(t, b.told[3], "it comes back")
	b.log.full = protocol.NoSpace
	_, err = b.Forget("g")
	require.ErrorIs(t, err, protocol.NoSpace)
	require.EqualValues(t, 5, b.State("g").Committed, "what is not appended changes nothing")
}

func TestOwnersOfAGroupThatComesBackBeginBehindThoseItHad(t *testing.T) {
	b := ready()
	own := func(member uint64, epoch uint32) error {
		_, _, err := b.Own(&protocol.OwnerRecord{Group: "g", Member: member, Epoch: epoch}, nil)
		return err
	}
	require.Zero(t, b.Epoch("g"))
	require.NoError(t, own(9, 7))
	_, err := b.Forget("g")
	require.ErrorIs(t, err, protocol.Exists, "a member owns it")
	require.NoError(t, own(0, 8))
	_, err = b.Forget("g")
	require.NoError(t, err)
	require.EqualValues(t, 8, b.Epoch("g"))
	b.start(0, "g", 8, 1)
	require.ErrorIs(t, b.told[0], protocol.Fenced)
	require.NoError(t, own(5, 9))
	require.EqualValues(t, 9, b.Epoch("g"))
	offsets, owners := b.Snapshot()
	require.Empty(t, offsets)
	require.Equal(t, []protocol.OwnerRecord{{Epoch: 8}, {Group: "g", Member: 5, Epoch: 9}}, owners)

	again := ready()
	again.BeginRestore(1)
	for i := range owners {
		again.RestoreOwner(&owners[i])
	}
	again.At(2).RestoreOffset(protocol.GroupOffset{Group: "h", Offset: 1, Epoch: 0})
	again.At(3).RestoreOffset(protocol.GroupOffset{Group: "h", Offset: offset.None, Epoch: 20})
	again.EndRestore()
	require.EqualValues(t, 9, again.Epoch("g"))
	require.EqualValues(t, 20, again.Epoch("h"), "of the log as of the checkpoint")
	require.Equal(t, offset.None, again.State("h").Committed)
	require.EqualValues(t, 20, again.Epoch("new"))
}

func TestWhatIsReplayedCountsOnlyWhileTheTableIsMade(t *testing.T) {
	b := ready()
	b.BeginRestore(5)
	b.At(7).RestoreOffset(protocol.GroupOffset{Group: "g", Offset: 3})
	b.EndRestore()
	b.At(9).RestoreOffset(protocol.GroupOffset{Group: "g", Offset: 1})
	b.At(9).RestoreOwner(&protocol.OwnerRecord{Group: "g", Member: 1, Epoch: 1})
	require.Equal(t, offset.State{Committed: 3}, b.State("g"))
	require.True(t, b.Newer(6))
	require.False(t, b.Newer(7))
}
