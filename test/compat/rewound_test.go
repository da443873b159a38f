package compat

import (
	"fmt"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// hasRewinds reports whether the round also has the work of testdata/rewindclient.
func (u unfinished) hasRewinds() bool { return u.release.Since("0.8.0") }

// finishRewindClient checks and completes that work.
func (u unfinished) finishRewindClient() {
	u.finishReplay()
	u.finishWaitingRewind()
	u.requireRevisions()
	u.requireMergedMessages()
	u.finishPrunedQueue()
}

// finishReplay requires that a replay continues after the two messages that it has delivered.
func (u unfinished) finishReplay() {
	t, topic := u.t, u.named("views")
	require.Equal(t, "replayed", statusOf(t, u.c, topic, "replaying", client.JobAt(0, 1)).Result)
	require.Equal(t, protocol.QueueCounts{Accepted: 8, Acked: 6, Ready: 2}, u.counts(topic, "replaying"))
	require.Equal(t, []string{"c#1", "d#1"}, workOn(t, u.c, topic, "replaying", 2))
}

// finishWaitingRewind requires that a rewind still waits for the leased job, and begins once that has ended.
func (u unfinished) finishWaitingRewind() {
	t, topic := u.t, u.named("views")
	require.Equal(t, protocol.QueueCounts{Accepted: 4, Acked: 3, Leased: 1}, u.counts(topic, "waiting"))
	// Queue.Cancel would repeat its request, because the job is ready again until the replay leaves it out.
	leased := jobwire.Selection{Name: "waiting", Offsets: []uint64{3}}
	require.NoError(t, raw.Of(u.c).Ask(t.Context(), protocol.OpMessageCancel, topic, &leased, nil))
	require.Equal(t, []string{"b#1", "c#1"}, workOn(t, u.c, topic, "waiting", 2))
}

func (u unfinished) counts(topic, queue string) protocol.QueueCounts {
	info, err := u.c.DescribeSubscription(u.t.Context(), topic, queue)
	require.NoError(u.t, err)
	return info.Counts
}

// requireRevisions requires that declarations with revision 1 change nothing, and report the stored revisions.
func (u unfinished) requireRevisions() {
	t, ctx, topic := u.t, u.t.Context(), u.named("plans")
	info, err := u.c.EnsureTopic(ctx, topic, client.TopicRevision(1), client.TopicMaxBacklog(100))
	require.NoError(t, err)
	require.Subset(t, info.Settings, protocol.TopicSettings{{ID: protocol.SettingTopicRevision, Value: 2}, {ID: protocol.SettingMaxBacklog, Value: 200}})

	q, err := u.c.Queue(topic, "q", client.Revision(1), client.Match("type=old"))
	require.NoError(t, err)
	queue, err := q.Ensure(ctx)
	require.NoError(t, err)
	require.Equal(t, "type=new", queue.Spec.Match)
	require.Subset(t, queue.Spec.Settings, protocol.SubscriptionSettings{{ID: protocol.SettingRevision, Value: 3}})

	for name, want := range map[string]uint64{"kept": 4, "deleted": 5} {
		result, err := u.c.PutCron(ctx, client.Cron{Topic: topic, Name: name, Expression: "@yearly", Value: []byte("old"), Revision: 1})
		require.NoError(t, err)
		require.Equal(t, want, result.Revision, name)
	}
	var schedules []string
	for s, err := range u.c.Crons(ctx, topic) {
		require.NoError(t, err)
		schedules = append(schedules, fmt.Sprintf("%s=%s", s.Name, s.Value))
	}
	require.Equal(t, []string{"kept=new"}, schedules)
}

// requireMergedMessages requires the latest message of each key, at its offset.
func (u unfinished) requireMergedMessages() {
	var got []string
	for r, err := range u.c.Read(u.t.Context(), u.named("stock"), client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(u.t, err)
		got = append(got, fmt.Sprintf("%d:%s=%s", r.Offset, r.Key, r.Value))
	}
	require.Equal(u.t, strings.Fields("0:item-0=0 2:item-1=1 4:item-2=2 6:item-3=3 8:item-4=4 9:total=4"), got)
}

// finishPrunedQueue requires that pruning has taken the oldest result, but no message, no ack and not the newest result.
func (u unfinished) finishPrunedQueue() {
	t, topic := u.t, u.named("scans")
	oldest := func() client.JobStatus { return statusOf(t, u.c, topic, "q", client.JobAt(0, 0)) }
	deadline := time.Now().Add(patience)
	for oldest().Result != "" && time.Now().Before(deadline) { // a running broker may not have pruned yet
		time.Sleep(100 * time.Millisecond)
	}
	require.Equal(t, "settled", oldest().State.String())
	require.Equal(t, 100_000, len(statusOf(t, u.c, topic, "q", client.JobAt(0, 7)).Result))
	require.Equal(t, strings.Fields("0 1 2 3 4 5 6 7 8"), strings.Fields(strings.Join(values(t, u.c, topic), " ")))
	require.Equal(t, protocol.QueueCounts{Accepted: 9, Acked: 8, Ready: 1}, u.counts(topic, "q"))
	require.Equal(t, []string{"8#1"}, workOn(t, u.c, topic, "q", 1))
}
