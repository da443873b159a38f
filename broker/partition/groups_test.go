package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
)

func TestAGroupExpiresOnlyAfterATimeWithoutCommitsAndReaders(t *testing.T) {
	withRunning(t, func(r *running) {
		groups := &r.p.groups
		expire := func() (bool, error) { return groups.Expire(r.Context(), "g", time.Minute) }
		r.pass(time.Second)
		require.NoError(r, r.p.groups.Commit(r.Context(), "g", 0))
		r.pass(time.Second)
		require.Equal(r, time.Second, groups.Idle("g"))

		first, second := groups.Hold("g"), groups.Hold("g")
		first()
		r.pass(2 * time.Minute)
		_, err := expire()
		require.ErrorIs(r, err, protocol.Exists)
		second()
		r.pass(time.Second)
		require.Equal(r, time.Second, groups.Idle("g"))

		r.crash()
		groups = &r.p.groups
		r.pass(time.Minute)
		require.Equal(r, time.Minute, groups.Idle("g"), "since the start")
		for _, want := range []bool{true, false} {
			known, err := expire()
			require.NoError(r, err)
			require.Equal(r, want, known)
			r.requireDurable()
		}
		r.crash()
		require.False(r, r.p.groups.Knows("g"))
	})
}

// commitResult receives the answer to a commit.
type commitResult chan error

func (c commitResult) Committed(_ int, err error) { c <- err }

func TestTheMetadataOfACommitLastsUntilTheNextCommit(t *testing.T) {
	withInterruptions(t, func(r *running, interrupt func(*running)) {
		r.publish("a")
		for _, text := range []string{"first", "second", ""} {
			result := make(commitResult, 1)
			r.p.groups.StartCommitWithMetadata(protocol.GroupOffset{Group: "g", Offset: 1}, text, result, 0)
			require.NoError(r, <-result)
			interrupt(r)
			at, metadata := r.p.groups.CommittedWithMetadata("g")
			require.EqualValues(r, 1, at)
			require.Equal(r, text, metadata)
		}
	})
}

func TestTheLagOfAGroupBeginsAtTheFirstMessageThatCompactionLeft(t *testing.T) {
	withRunning(t, func(r *running) {
		for _, key := range []string{"a", "a", "b"} {
			r.publish(key)
			r.pass(time.Second)
		}
		lagOf := func(committed uint64) commits.Lag {
			lag, err := r.p.groups.Lag(committed)
			require.NoError(r, err)
			return lag
		}
		require.Equal(r, commits.Lag{End: 3, Records: 3, Millis: 3000}, lagOf(0))
		require.Equal(r, commits.Lag{End: 3}, lagOf(3))
		r.compact()
		require.EqualValues(r, 2000, lagOf(0).Millis)
	}, compactedTopic)
}
