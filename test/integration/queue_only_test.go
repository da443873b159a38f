package integration

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// runEveryKindOfStep fills topic a with the job "first" and then only with messages for its queue: a step, a delayed
// step, a part, a callback and a redriven copy.
func (s flowSite) runEveryKindOfStep() {
	s.enqueue("a", client.Message{Value: []byte("first")})
	s.take("a", "first", continuing(stepIn("a", "step", 0)))
	s.take("a", "step", continuing(stepIn("a", "delayed", time.Second)))
	s.take("a", "delayed", batching(step("part")))
	s.take("a", "part", succeeding)
	s.take("a", "callback", dying)
	s.redriveAll()
	s.take("a", "callback", succeeding)
}

// readAsGroup returns what a member of the group "audit" gets within some seconds.
func (s flowSite) readAsGroup(topic string) (values []string) {
	ctx, cancel := context.WithTimeout(s.Context(), 20*time.Second)
	defer cancel()
	g, err := s.cl.JoinGroup("audit", []string{topic})
	require.NoError(s, err)
	for b, err := range g.Batches(ctx) {
		if err != nil {
			break
		}
		for r := range b.Records() {
			values = append(values, string(r.Value))
		}
	}
	return values
}

// Guarantee: a redrive loses no letter, and reaches only the queue that failed.
func TestReadersSkipWhatIsMeantForOneQueue(t *testing.T) {
	for _, nodes := range soak.Layouts(1, 3) {
		onFlowSite(t, nodes, client.Prefetch(1), func(s flowSite) {
			s.runEveryKindOfStep()
			require.Equal(s, []string{"first"}, s.values("a"))

			var all []string
			for r, err := range s.cl.Read(s.Context(), "a", client.From(protocol.Start), client.Until(protocol.End), client.IncludeQueueOnly()) {
				require.NoError(s, err)
				all = append(all, string(r.Value))
			}
			require.Subset(s, all, []string{"first", "step", "delayed", "part", "callback"})

			// The group has no lag, although the log ends in messages that it does not get.
			require.Equal(s, []string{"first"}, s.readAsGroup("a"))
			positions, err := s.cl.Committed(s.Context(), "audit", "a")
			require.NoError(s, err)
			require.EqualValues(s, len(all), positions[0].Committed)

			s.enqueue("a", client.Message{Value: []byte("second")})
			require.Equal(s, []string{"second"}, s.readAsGroup("a"))
			var frames []uint64
			for f, err := range raw.Of(s.cl).Frames(s.Context(), "a", client.From(protocol.Start),
				client.Until(protocol.End)) {
				require.NoError(s, err)
				frames = append(frames, f.Header().Offset())
			}
			require.Equal(s, []uint64{0, uint64(len(all))}, frames)
		})
	}
}

func TestARedrivenCopyReplacesNoValueInACompactedTopic(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		_, err := s.cl.EnsureTopic(s.Context(), "kv", client.TopicCleanup(protocol.CleanupCompact))
		require.NoError(s, err)
		s.queues["kv"] = ensuredQueue(s.T, s.cl, "kv", "q", client.DeadLetters("dead"), client.Prefetch(1))
		put := func(key, value string, end client.Handler) {
			s.enqueue("kv", client.Message{Key: []byte(key), Value: []byte(value)})
			s.take("kv", value, end)
		}
		put("kept", "only", dying)
		put("changed", "stale", dying)
		put("changed", "current", succeeding)
		put("later", "replaced", dying)
		s.redriveAll()
		require.Equal(s, []string{"only", "stale", "replaced"}, s.drain("kv"))
		put("later", "newest", succeeding)
		put("end", "last", succeeding)

		testenv.Sleep(time.Minute)
		started, err := s.cl.CompactTopic(s.Context(), "kv", 0)
		require.NoError(s, err)
		_, err = s.cl.AwaitCompaction(s.Context(), "kv", started, nil)
		require.NoError(s, err)
		want := []string{"only", "current", "newest", "last"}
		require.Equal(s, want, s.values("kv"))
		s.queues["new"] = ensuredQueue(s.T, s.cl, "kv", "new")
		require.Equal(s, want, s.drain("new"))
		for r, err := range s.cl.Read(s.Context(), "kv", client.From(protocol.Start), client.Until(protocol.End), client.IncludeQueueOnly()) {
			require.NoError(s, err)
			require.NotEqual(s, "replaced", string(r.Value), "a later value removes the copy too")
		}
	})
}

func TestLettersDoNotHoldATopicThatHasItsOwnWorkers(t *testing.T) {
	for _, nodes := range soak.Layouts(1, 3) {
		onFlowSite(t, nodes, client.Prefetch(1), func(s flowSite) {
			ensuredQueue(s.T, s.cl, "retries", "workers")
			ensuredQueue(s.T, s.cl, "urgent", "some", client.Match("type=urgent"))
			ensuredQueue(s.T, s.cl, "watched.dlq", "alerts")
			ensuredQueue(s.T, s.cl, "forgetful", "some", client.NoRetain())
			for target, retain := range map[string]uint64{"retries": 0, "forgetful": 1, "urgent": 1, "watched.dlq": 1, "unused": 1} {
				source := "to-" + strings.TrimSuffix(target, ".dlq")
				s.queues[source] = ensuredQueue(s.T, s.cl, source, "q", client.DeadLetters(target))
				s.enqueue(source, client.Message{Value: []byte("job")})
				s.take(source, "job", dying)
				testenv.Sleep(5 * time.Second)
				info, err := s.cl.DescribeSubscription(s.Context(), target, client.DeadLetterSubscription)
				require.NoError(s, err)
				require.Equal(s, retain, info.Spec.Settings.Get(protocol.SettingRetain), target)
			}
		})
	}
}

func TestADelayedStepIsCancelledBesideOtherQueues(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.addQueue("other")
		job := s.enqueue("a", client.Message{Value: []byte("first")})
		s.take("a", "first", continuing(stepIn("a", "delayed", time.Minute)))
		status, err := s.queues["a"].Cancel(s.Context(), job)
		require.NoError(s, err)
		require.Equal(s, protocol.StateCancelled, status.State)
		testenv.Sleep(2 * time.Minute)
		require.Empty(s, s.drain("a"))
		require.Equal(s, []string{"first"}, s.drain("other"))
	})
}
