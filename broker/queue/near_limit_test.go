package queue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// failed returns a queue without backoff whose messages have all been nacked that often.
func failed(t *testing.T, maxAttempts uint16, messages, failures int) *Queue {
	c := wide()
	c.MaxAttempts, c.BackoffMin = maxAttempts, 0
	q := New(1, 0, c)
	q.Extend(uint64(messages))
	for range failures {
		var grants []protocol.Grant
		for q.Ready() > 0 {
			grants = append(grants, take(q, 1, messages, 0)...)
		}
		for _, g := range grants {
			say(t, q, 1, protocol.SettleNack, g, 0, 0)
		}
	}
	return q
}

// takeSet leases for the worker w as the owner of a queue does, and returns the number of messages.
func takeSet(q *Queue, credit int, iso Isolation, now int64) (n int, met Outcome) {
	var rec protocol.LeaseRecord
	var settled protocol.SettleRecord
	request := LeaseRequest{Consumer: 2, Holder: "w", Credit: credit, Term: 1}
	met = q.Lease(request, Filter{Isolation: &iso}, now, &rec, &settled)
	if iso.Met && len(rec.Grants) == 0 {
		iso.Checked, iso.Held = true, iso.Held.Plus(q.SuspectsOf("w", 0, now))
		met = q.Lease(request, Filter{Isolation: &iso}, now, &rec, &settled)
	}
	for _, g := range rec.Grants {
		n += int(g.Records)
	}
	return n, met
}

func TestSetsShrinkByAttemptCountsAlone(t *testing.T) {
	for limit, sizes := range map[uint16][]int{0: {64, 64, 64}, 1: {64}, 2: {64, 1}, 4: {64, 64, 32, 1}, 7: {64, 64, 64, 64, 32, 16, 1}} {
		for failures, want := range sizes {
			q := failed(t, limit, 100, failures)
			q.history = nil
			n, _ := takeSet(q, 64, Isolation{}, 0)
			require.Equal(t, want, n, "%d failures of %d", failures, limit)
		}
	}
	n, _ := takeSet(failed(t, 255, 3, 250), 64, Isolation{}, 0)
	require.Equal(t, 1, n, "a set is never empty")
	require.Len(t, take(failed(t, 2, 9, 1), 2, 9, 0), 1, "without Isolation, as for SQS, one grant has them all")
}

func TestLastAttemptJoinsNoEarlierMessage(t *testing.T) {
	q := failed(t, 2, 4, 0)
	g := take(q, 1, 3, 0)[0]
	say(t, q, 1, protocol.SettleRelease, protocol.Grant{Lease: g.Lease, Base: 0, Records: 2}, 0, 0)
	say(t, q, 1, protocol.SettleNack, protocol.Grant{Lease: g.Lease, Base: 2, Records: 1}, 0, 0)
	q.history = nil
	for _, want := range []int{2, 1} {
		n, met := takeSet(q, 9, Isolation{}, 0)
		require.Equal(t, want, n)
		require.Equal(t, MetLastAttempt, met)
	}
}

func TestLastAttemptsAfterManyLostLeasesStayApartAfterARestart(t *testing.T) {
	q := failed(t, 2, maxPresumed+1, 0)
	take(q, 1, maxPresumed+1, 0)
	now := q.c.Visibility
	tick(q, now)
	q, err := Restore(q.AppendSnapshot(nil), q.c)
	require.NoError(t, err)
	for _, want := range []int{1, 0} {
		n, _ := takeSet(q, 9, Isolation{}, now)
		require.Equal(t, want, n)
	}
}

func TestBatchHasNoLastAttemptBesideMessagesNearTheirLimit(t *testing.T) {
	n, met := takeSet(failed(t, 4, 8, 2), 8, Isolation{Batches: true, Held: Suspects{NearLimit: 1, AtLimit: 1}}, 0)
	require.Zero(t, n)
	require.Equal(t, MetLastAttempt|MetSuspect, met)

	q := failed(t, 2, 3, 1)
	q.history = nil
	for _, step := range []struct {
		now  int64
		want int
	}{{0, 1}, {q.c.Visibility - 1, 0}, {q.c.Visibility, 1}} {
		n, _ = takeSet(q, 9, Isolation{Batches: true}, step.now)
		require.Equal(t, step.want, n)
		require.Zero(t, q.Counts().Retrying, "other workers can take them at once")
	}
}
