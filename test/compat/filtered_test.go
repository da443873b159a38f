package compat

import (
	"context"
	"fmt"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// The jobs that filterclient leaves in the topic prints.
var (
	cancelledOrder = client.JobAt(0, 0)
	failedOrder    = client.JobAt(0, 3)
	delayedOrder   = client.JobAt(0, 7)
)

// hasFilters reports whether the round also has the work of testdata/filterclient.
func (u unfinished) hasFilters() bool { return u.release.Since("0.7.0") }

// finishFiltered requires that the queues keep the stored decisions of their filters, and apply the present filters to
// the messages that were in and behind the transaction cashier. That transaction has ended.
func (u unfinished) finishFiltered(committed bool) {
	changed := []string{"refund.full 2#1", "refund.full 4#1"}
	if !u.filteredItsBacklog() {
		changed = append(changed, "paid 1#1")
	}
	removed := []string{"paid 1#1", "paid 2#1", "refund.full 2#1", "paid 4#1", "refund.full 4#1"}
	if committed {
		changed = append(changed, "refund.full 3#1")
		removed = append(removed, "paid 3#1", "refund.full 3#1")
	}
	u.finishQueue("changed", "type=void,refund.*", changed)
	u.finishQueue("removed", "", removed)

	topic := u.named("payments")
	for _, offset := range []uint64{1, 2, 6} { // by the first filter, by the second, and since the transaction ended
		require.True(u.t, statusOf(u.t, u.c, topic, "changed", client.JobAt(0, offset)).Filtered, "offset %d", offset)
	}
	require.True(u.t, statusOf(u.t, u.c, topic, "removed", client.JobAt(0, 1)).Filtered)
}

// upgradedRounds are the rounds of the upgrade tests in which today's broker can be the one that changes a filter.
var upgradedRounds = []string{"mixed", "checkpointed", "logged", "complete"}

// filteredItsBacklog reports whether narrowing the filter of the queue changed has ended its first job. Release 0.10.0
// discards that job, and today's broker makes it a dead letter. If an earlier release narrowed it, the job must stay.
func (u unfinished) filteredItsBacklog() bool {
	if !u.release.Since("0.10.0") && !slices.Contains(upgradedRounds, u.round) {
		return false
	}
	first := statusOf(u.t, u.c, u.named("payments"), "changed", client.JobAt(0, 0))
	return first.Filtered || first.State == protocol.StateDead
}

// finishQueue requires that a queue of the topic payments has this filter, and exactly these jobs.
func (u unfinished) finishQueue(name, filter string, jobs []string) {
	topic := u.named("payments")
	require.ElementsMatch(u.t, jobs, workOn(u.t, u.c, topic, name, len(jobs)), name)
	info, err := u.c.DescribeSubscription(u.t.Context(), topic, name)
	require.NoError(u.t, err)
	require.Equal(u.t, filter, info.Spec.Match, name)
	ended := protocol.QueueCounts{Accepted: info.Counts.Accepted, Acked: info.Counts.Acked}
	if statusOf(u.t, u.c, topic, name, client.JobAt(0, 0)).State == protocol.StateDead { // see filteredItsBacklog
		ended.Dead = 1
	}
	require.Equal(u.t, ended, info.Counts, "%s has other jobs", name)
}

// finishDeadSteps requires that one redrive completes the failed flow, and leaves the letter of the cancelled one.
func (u unfinished) finishDeadSteps() {
	t, topic := u.t, u.named("prints")
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	q, err := u.c.Queue(topic, "q", client.NoCreate())
	require.NoError(t, err)
	require.Equal(t, protocol.StateCancelled, statusOf(t, u.c, topic, "q", cancelledOrder.Follow()).State)
	require.Equal(t, protocol.StateDead, statusOf(t, u.c, topic, "q", failedOrder.Follow()).State)

	stats, err := u.c.Redrive(ctx, topic+".dlq", client.RedriveOptions{})
	require.NoError(t, err)
	require.Equal(t, client.RedriveStats{Redriven: 2, Cancelled: 1, Topics: map[string]uint64{topic: 2}}, stats)
	require.Equal(t, []string{"smudged#1", "frame#1"}, workOn(t, u.c, topic, "q", 2))
	callback, err := q.Wait(ctx, failedOrder)
	require.NoError(t, err)
	require.Equal(t, protocol.StateAcked, callback.State)
	var parts []protocol.MessageState
	for part, err := range q.Parts(ctx, client.JobAt(0, callback.Offset)) {
		require.NoError(t, err)
		parts = append(parts, part.State)
	}
	require.Equal(t, []protocol.MessageState{protocol.StateAcked, protocol.StateAcked}, parts)

	u.finishDelayedStep(ctx, q)
	audit, err := u.c.DescribeSubscription(ctx, topic, "audit")
	require.NoError(t, err)
	require.EqualValues(t, 3, audit.Counts.Ready, "another queue gets the orders, but no step and no copy of one")
}

// finishDelayedStep requires that the delayed step has inherited from its order, and that its own successor does too.
func (u unfinished) finishDelayedStep(ctx context.Context, q *client.Queue) {
	t, topic := u.t, u.named("prints")
	delayed := statusOf(t, u.c, topic, "q", delayedOrder.Follow())
	require.Equal(t, protocol.StateDelayed, delayed.State)
	fired, err := u.c.FireScheduled(ctx, topic, 0, delayed.Ticket)
	require.NoError(t, err)
	require.True(t, fired)

	var got []string
	for d, err := range q.Deliveries(ctx) {
		require.NoError(t, err)
		got = append(got, fmt.Sprintf("%s for %s, %s", d.Value, d.Key, d.Lane))
		if len(got) == 2 {
			require.NoError(t, d.Ack(ctx))
			break
		}
		require.NoError(t, d.Then(ctx, client.Message{Value: []byte("receipt")}))
	}
	require.Equal(t, []string{"reminder for tenant, high", "receipt for tenant, high"}, got)
}
