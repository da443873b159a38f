package integration

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// startsWorker reports whether a worker with a filter gets a job from a partition within some seconds.
func (s *site) startsWorker(c *client.Client, partition uint32, filter string, options ...client.QueueOption) bool {
	ctx, cancel := context.WithTimeout(s.Context(), 20*time.Second)
	defer cancel()
	q, err := c.Queue("t", "q", append(options, client.Match(filter), client.QueuePartition(partition))...)
	require.NoError(s, err)
	for _, err := range q.Deliveries(ctx) {
		return err == nil
	}
	return false
}

func TestAFilterIsNotConfirmedWhileALeaderIsCutOff(t *testing.T) {
	for _, filter := range []string{"type=a,b", protocol.NoFilter} {
		onClusterWith(t, clustertest.Options{Nodes: 5}, []client.TopicOption{client.TopicReplicas(1)}, func(s *site) {
			s.queue(client.Match("type=a"))
			cutOff := s.Leader("t", 0)
			majority := s.Others(cutOff)[0].Client()
			cutOff.Isolate()
			testenv.Sleep(10 * time.Second)

			spec := protocol.SubscriptionSpec{Name: "q", Match: filter}
			for range 2 { // the metadata has the filter after the first
				_, err := majority.AlterSubscription(s.Context(), "t", spec)
				require.ErrorIs(s, err, protocol.UnknownOutcome)
				require.ErrorContains(s, err, "not in force in every partition")
				require.ErrorContains(s, err, "repeat the request")
			}
			_, err := majority.CreateSubscription(s.Context(), "t", spec, true)
			require.ErrorContains(s, err, "not in force in every partition")

			s.Heal()
			s.Settle()
			_, err = majority.AlterSubscription(s.Context(), "t", spec)
			require.NoError(s, err)
			producer, err := cutOff.Client().NewProducer()
			require.NoError(s, err)
			_, err = producer.Send(s.Context(), event("a")) // so that it is connected
			require.NoError(s, err)
			cutOff.Isolate()
			_, err = producer.Send(s.Context(), event("b"))
			require.NoError(s, err)
			require.NoError(s, producer.Close(s.Context()))
			testenv.Sleep(5 * time.Second)
			s.Heal()
			s.Settle()
			require.Equal(s, []string{"a", "b"}, s.received())
		})
	}
}

func TestOnlyAnUnconfirmedFilterMakesWorkersDependOnAllPartitions(t *testing.T) {
	onCluster(t, []client.TopicOption{client.TopicReplicas(1), client.TopicPartitions(2)}, func(s *site) {
		s.queue(client.Match("type=x"))
		s.queue(client.Match("type=a"))
		served := s.send(event("a")).Partition
		reachable, cutOff := s.Leader("t", served), s.Leader("t", 1-served)
		require.NotSame(s, reachable, cutOff)
		c := reachable.Client()
		cutOff.Isolate()
		testenv.Sleep(10 * time.Second)

		_, err := c.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=a"})
		require.NoError(s, err)
		require.True(s, s.startsWorker(c, served, "type=a"))

		_, err = c.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=a,b"})
		require.ErrorIs(s, err, protocol.UnknownOutcome)
		require.False(s, s.startsWorker(c, served, "type=a,b"))
		s.Heal()
		s.Settle()
		require.True(s, s.startsWorker(c, served, "type=a,b"))
	})
}

// withALostPartition runs a test with a queue that has the filter type=a,b, and a client that reaches one of two partitions.
func withALostPartition(t *testing.T, o clustertest.Options, test func(s *site, c *client.Client, served uint32)) {
	onClusterWith(t, o, []client.TopicOption{client.TopicReplicas(1), client.TopicPartitions(2)}, func(s *site) {
		s.queue(client.Match("type=a,b"))
		served := s.send(event("a")).Partition
		reachable, lost := s.Leader("t", served), s.Leader("t", 1-served)
		require.NotSame(s, reachable, lost)
		c := reachable.Client()
		lost.Isolate()
		testenv.Sleep(10 * time.Second)
		test(s, c, served)
	})
}

func (s *site) ensureThrough(c *client.Client, options ...client.QueueOption) error {
	ctx, cancel := context.WithTimeout(s.Context(), 20*time.Second)
	defer cancel()
	q, err := c.Queue("t", "q", options...)
	require.NoError(s, err)
	_, err = q.Ensure(ctx)
	return err
}

func TestEnsuringAnUnchangedFilterNeedsNoOtherPartition(t *testing.T) {
	for _, filter := range []string{"type=a,b", "type=b,a"} {
		t.Run(filter, func(t *testing.T) {
			withALostPartition(t, clustertest.Options{}, func(s *site, c *client.Client, served uint32) {
				require.NoError(s, s.ensureThrough(c, client.Match(filter)))
				require.True(s, s.startsWorker(c, served, filter))
			})
		})
	}
}

func TestAnOlderRevisionDoesNotWaitForAConfirmation(t *testing.T) {
	withALostPartition(t, clustertest.Options{}, func(s *site, c *client.Client, served uint32) {
		revision := protocol.SubscriptionSettings{{ID: protocol.SettingRevision, Value: 2}}
		_, err := c.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=a", Settings: revision})
		require.ErrorIs(s, err, protocol.UnknownOutcome)
		for _, filter := range []string{"type=a", "type=x"} {
			require.NoError(s, s.ensureThrough(c, client.Match(filter), client.Revision(1)), filter)
		}
		require.True(s, s.startsWorker(c, served, "type=a", client.Revision(1)))
	})
}

func longestFilter() string {
	filter := "type=a"
	for i := range match.MaxValues - 1 {
		filter += fmt.Sprintf(",order.type.%04d", i)
	}
	return filter
}

func TestAFilterWithTheMostValues(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		s.queue(client.Match(longestFilter()))
		s.sendEvents("order.type.1022", "order.type.1023", "a")
		require.Equal(s, []string{"order.type.1022", "a"}, s.received())
		require.Regexp(s, `and \d+ more have not matched in 3 messages`, s.queueActivity().Diagnosis)

		const others = 8 // for several pages
		for i := range others {
			_, err := s.cl.CreateSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: fmt.Sprint("q", i), Match: longestFilter()}, false)
			require.NoError(s, err)
		}
		s.failOver()
		var listed []string
		for info, err := range s.cl.Subscriptions(s.Context(), "t") {
			require.NoError(s, err)
			listed = append(listed, info.Spec.Match)
		}
		require.Equal(s, slices.Repeat([]string{longestFilter()}, 1+others), listed)
	})
}

func TestFilteringTheBacklogOnRequest(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		q := s.queue()
		require.NoError(s, s.cl.PauseSubscription(s.Context(), "t", "q"))
		s.sendEvents(slices.Repeat([]string{"other", "a"}, 40)...) // for several steps
		_, err := s.cl.FilterBacklog(s.Context(), "t", "q", false)
		require.ErrorContains(s, err, "has no filter")

		s.queue(client.Match("type=a"))
		_, err = s.cl.FilterBacklog(s.Context(), "t", "q", false)
		require.NoError(s, err)
		left, err := s.cl.FilterBacklog(s.Context(), "t", "q", true)
		require.NoError(s, err)
		require.Zero(s, left)
		require.EqualValues(s, 40, s.queueActivity().Filtered)
		s.requireFiltered(q, 78)
	})
}

func TestTheDiagnosisNamesValuesThatMatchInNoPartition(t *testing.T) {
	onCluster(t, []client.TopicOption{client.TopicPartitions(4)}, func(s *site) {
		s.queue(client.Match("type=order,payment.*,payment.made,refund,void*"))
		require.Empty(s, s.queueActivity().UnmatchedValues)
		for _, kind := range []string{"order.placed", "payment.made", "refund"} {
			m := event(kind)
			m.Key = m.Value
			s.send(m)
		}
		s.received()
		explained := s.queueActivity()
		require.Equal(s, []string{"order", "void*"}, explained.UnmatchedValues)
		require.Contains(s, explained.Diagnosis, `the filter's values "order" and "void*" have not matched in 3 messages`)
	})
}

func TestTheUnmatchedValuesOfALongFilterAreBounded(t *testing.T) {
	const valueBytes = 64
	const fitting = activity.MaxUnmatchedBytes / valueBytes
	var values []string
	for i := range fitting + 1 {
		values = append(values, fmt.Sprintf("%0*d", valueBytes, i))
	}
	onCluster(t, nil, func(s *site) {
		s.queue(client.Match("type=" + strings.Join(values, ",")))
		s.send(event("other"))
		s.received()
		require.Equal(s, values[:fitting], s.queueActivity().UnmatchedValues)
	})
}
