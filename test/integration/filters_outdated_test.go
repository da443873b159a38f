package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// proposeFilter changes the filter of the queue q only in the metadata, as if the request to its leader had been lost.
func (s *chunkSite) proposeFilter(filter string) {
	member := s.leader().Member
	topic := member.Topic("t")
	queue := topic.Subscription("q")
	change := meta.AlterSubscription{Topic: topic.ID, Generation: queue.Generation, Spec: queue.Spec}
	change.Spec.Match = filter
	require.NoError(s, member.Propose(s.Context(), meta.Command{AlterSubscription: &change}))
	testenv.Sleep(time.Second)
}

func TestALeaderThatMissedAChangeOfAFilterDropsNothing(t *testing.T) {
	for _, filter := range []string{"type=a,b", protocol.NoFilter} {
		onScannerSite(t, 3, []client.TopicOption{client.TopicReplicas(1)}, func(s *scannerSite) {
			s.queue(client.Match("type=a"))
			leader := s.leader()
			leader.Kill()
			testenv.Sleep(10 * time.Second)
			_, err := s.Others(leader)[0].Client().AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: filter})
			require.ErrorIs(s, err, protocol.UnknownOutcome)

			leader.Start()
			s.sendEvents("b", "a")
			s.counts()
			testenv.Sleep(5 * time.Second)
			leader.Broker.Tend(s.Context())
			require.Equal(s, []string{"b", "a"}, s.received())
		})
	}
}

func TestAnOutdatedFilterWaitsAloneUntilTheMetadataAgrees(t *testing.T) {
	onChunkSite(t, 3, "", func(s *chunkSite) {
		ran := startWorkers(s.T, s.queue(client.Match("type=a")), 1, nil)
		other := startWorkers(s.T, ensuredQueue(s.T, s.cl, "t", "other", client.Match("type=a")), 1, nil)
		testenv.Sleep(time.Second)
		s.proposeFilter("type=b")
		s.sendEvents("a")
		testenv.Sleep(2 * time.Second)
		require.EqualValues(s, 1, other.Load())
		require.Zero(s, ran.Load())
		require.EqualValues(s, 1, s.queueActivity().Unexamined)

		s.proposeFilter("type=a")
		testenv.Sleep(time.Second)
		require.EqualValues(s, 1, ran.Load())
	})
}

func TestAPurgeWaitsForAnOutdatedFilter(t *testing.T) {
	onChunkSite(t, 3, "", func(s *chunkSite) {
		s.queue(client.Match("type=a"))
		s.proposeFilter("type=b")
		s.sendEvents("b")
		leader := s.leader()
		timer := time.AfterFunc(time.Second, func() { leader.Broker.Tend(s.Context()) })
		defer timer.Stop()
		purged, err := s.cl.PurgeSubscription(s.Context(), "t", "q")
		require.NoError(s, err)
		require.EqualValues(s, 1, purged)
	})
}
