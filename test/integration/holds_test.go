package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// round is the interval of maintenance, and of the reports between nodes.
const round = 10 * time.Second

var promptlyCompacted = []client.TopicOption{client.TopicCleanup(protocol.CleanupCompact), client.TopicMaxCompactionLag(time.Second)}

// standaloneSite is a site without a cluster.
func standaloneSite(t *testing.T, topic ...client.TopicOption) *site {
	s := &site{T: t, cl: testenv.Start(t).Client()}
	_, err := s.cl.EnsureTopic(t.Context(), "t", topic...)
	require.NoError(t, err)
	s.producer, err = s.cl.NewProducer()
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.producer.Close(t.Context()) }) // every message is acknowledged
	return s
}

// sendVersions publishes the values from to to-1 under one key.
func (s *site) sendVersions(from, to int) {
	for i := from; i < to; i++ {
		s.send(client.Message{Key: []byte("k"), Value: fmt.Append(nil, i)})
	}
}

// holds lists the holds of the topic t as "partition, reason, queue".
func (s *site) holds(c *client.Client) (list []string) {
	info, err := c.DescribeTopic(s.Context(), "t")
	require.NoError(s, err)
	for _, h := range info.Holds {
		require.NotZero(s, h.Bytes)
		list = append(list, fmt.Sprintf("%d, %s, %s", h.Partition, h.By, h.Subscription))
	}
	return list
}

// notices returns those of HEALTH without their advice, and checks that there is no problem.
func (s *site) notices(c *client.Client) (list []string) {
	var reply adminwire.HealthReply
	require.NoError(s, raw.Of(c).Ask(s.Context(), protocol.OpHealth, health.NoticeCheck, &adminwire.Health{}, &reply))
	for _, text := range health.TakeWarnings(&reply) {
		text, _, _ = strings.Cut(text, ";")
		list = append(list, text)
	}
	require.Empty(s, reply.Problems)
	return list
}

var compactionNotice = []string{"queue q holds back the compaction of topic t"}

func TestOnlyTheQueueOfAShareGroupLetsCompactionPass(t *testing.T) {
	likeKafka := []client.QueueOption{client.NoDeadLetters(), client.RetryBackoff(0, 0)}
	for name, c := range map[string]struct {
		mark    string
		options []client.QueueOption
		passes  bool
	}{
		"share group with dead letters and backoff": {mark: "created", passes: true},
		"share group with retain":                   {mark: "created", options: []client.QueueOption{client.Retain()}},
		"share group with dead_expired":             {mark: "created", options: []client.QueueOption{client.DeadExpired()}},
		"share group of 0.5.0":                      {mark: "true", options: likeKafka, passes: true},
		"native":                                    {options: likeKafka},
		"joined, with dead letters":                 {mark: "true", options: []client.QueueOption{client.RetryBackoff(0, 0)}},
		"joined, with backoff":                      {mark: "true", options: []client.QueueOption{client.NoDeadLetters()}},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				s := standaloneSite(t, promptlyCompacted...)
				s.queue(c.options...)
				if c.mark != "" {
					mark := settingrules.LabelChange{Name: "q", Set: settingrules.Labels{settingrules.ShareGroup: c.mark}}
					require.NoError(t, raw.Of(s.cl).Ask(t.Context(), protocol.OpSubscriptionLabel, "t", &mark, nil))
				}
				s.sendVersions(0, 3)
				testenv.Sleep(3 * round)
				if c.passes {
					require.Equal(t, []string{"2"}, s.values("t"))
					require.Equal(t, protocol.QueueCounts{Accepted: 3, Ready: 1, Expired: 2}, s.counts())
					require.Empty(t, s.holds(s.cl))
					require.Empty(t, s.notices(s.cl))
					return
				}
				require.Equal(t, []string{"0", "1", "2"}, s.values("t"))
				require.Equal(t, []string{"0, compaction, q"}, s.holds(s.cl))
				require.Equal(t, compactionNotice, s.notices(s.cl))
			})
		})
	}
}

func TestHealthNamesAQueueWithWorkersOnlyWhenItIsFarBehind(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, promptlyCompacted...)
		next, stop := s.consume(s.queue(client.Visibility(time.Hour)))
		defer stop()
		s.sendVersions(0, 2)
		first := next()
		testenv.Sleep(4 * time.Minute)
		require.Equal(t, []string{"0, compaction, q"}, s.holds(s.cl))
		require.Empty(t, s.notices(s.cl))
		testenv.Sleep(2 * time.Minute)
		require.Equal(t, compactionNotice, s.notices(s.cl))

		require.NoError(t, first.Ack(t.Context()))
		require.NoError(t, next().Ack(t.Context()))
		testenv.Sleep(2 * round)
		require.Equal(t, []string{"1"}, s.values("t"))
		require.Empty(t, s.holds(s.cl))
		require.Empty(t, s.notices(s.cl))
	})
}

// A worker of the HTTP API has no connection between its requests.
func TestHealthDoesNotNameAQueueThatIsDrainedRegularly(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, promptlyCompacted...)
		q, held := s.queue(), false
		for i := range 8 {
			s.sendVersions(i, i+1)
			testenv.Sleep(7 * time.Second)
			held = held || len(s.holds(s.cl)) > 0
			require.Empty(t, s.notices(s.cl))
			next, stop := s.consume(q)
			require.NoError(t, next().Ack(t.Context()))
			stop()
		}
		require.True(t, held)
	})
}

func TestAQueueIsNotBlamedForWhatCompactionWouldLeaveAnyway(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, client.TopicCleanup(protocol.CleanupCompact), client.TopicSegmentAge(time.Second), client.TopicMinCompactionLag(time.Minute))
		s.queue()
		s.sendVersions(0, 2)
		testenv.Sleep(3 * round)
		require.Empty(t, s.holds(s.cl), "younger than min_compaction_lag")
		testenv.Sleep(time.Minute)
		require.Equal(t, compactionNotice, s.notices(s.cl))

		_, err := s.cl.EnsureTopic(t.Context(), "t", client.TopicCleanup(protocol.CleanupDelete))
		require.NoError(t, err)
		testenv.Sleep(round)
		require.Empty(t, s.holds(s.cl))
	})
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, client.TopicCleanup(protocol.CleanupCompact), client.TopicSegmentAge(time.Second))
		s.send(client.Message{Key: []byte("large"), Value: padded(0)})
		testenv.Sleep(3 * round)
		q, err := s.cl.Queue("t", "q", client.BeginAt(protocol.End))
		require.NoError(t, err)
		_, err = q.Ensure(t.Context())
		require.NoError(t, err)
		s.sendVersions(0, 2)
		testenv.Sleep(3 * round)
		require.Equal(t, []string{"0, compaction, q"}, s.holds(s.cl))
		require.Empty(t, s.notices(s.cl), "less than min_dirty")
	})
}

func TestAQueueThatKeepsTombstonesIsNamed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, append(slices.Clone(promptlyCompacted), client.TopicDeleteRetention(time.Minute))...)
		s.send(client.Message{Key: []byte("erased")})
		s.sendVersions(0, 1)
		testenv.Sleep(3 * round)
		s.queue()
		testenv.Sleep(round)
		require.Empty(t, s.holds(s.cl))
		testenv.Sleep(time.Minute)
		require.Equal(t, compactionNotice, s.notices(s.cl))
	})
}

func TestEveryNodeNamesTheQueueThatHoldsBackATopic(t *testing.T) {
	topic := []client.TopicOption{client.TopicPartitions(2), client.TopicCleanup(protocol.CleanupCompact | protocol.CleanupDelete),
		client.TopicRetention(time.Second), client.TopicRetentionPolicy(protocol.RetainInterest)}
	onCluster(t, topic, func(s *site) {
		s.queue()
		for i := range 8 {
			s.send(client.Message{Key: fmt.Append(nil, i)})
		}
		clients := map[*clustertest.Node]*client.Client{}
		for _, n := range s.Nodes {
			clients[n] = n.Client()
		}
		requireEverywhere := func(holds, notices []string) {
			for n, c := range clients {
				require.Equal(s, holds, s.holds(c), "node %d", n.Index)
				require.Equal(s, notices, s.notices(c), "node %d", n.Index)
			}
		}
		holds := []string{"0, interest, q", "0, compaction, q", "1, interest, q", "1, compaction, q"}
		notices := []string{"queue q holds back the retention of topic t", compactionNotice[0]}
		testenv.Sleep(4 * round)
		requireEverywhere(holds, notices)
		s.failOver()
		testenv.Sleep(3 * round)
		requireEverywhere(holds, notices)

		require.NoError(s, s.cl.DeleteSubscription(s.Context(), "t", "q"))
		testenv.Sleep(2*round + time.Second)
		requireEverywhere(nil, nil)
	})
}

func TestTheHoldsOfARestartedNodeExpire(t *testing.T) {
	onCluster(t, promptlyCompacted, func(s *site) {
		s.queue()
		s.sendVersions(0, 2)
		testenv.Sleep(4 * round)
		leader := s.Leader("t", 0)
		other := s.Others(leader)[0].Client()
		require.Equal(s, compactionNotice, s.notices(other))
		leader.Kill()
		s.Leader("t", 0)
		require.NoError(s, s.cl.DeleteSubscription(s.Context(), "t", "q"))
		leader.Start()
		testenv.Sleep(4 * round)
		require.Empty(s, s.notices(other))
	})
}

func TestOpenTransactionIsNamedAsAHold(t *testing.T) {
	promptlyRemoved := []client.TopicOption{client.TopicRetention(time.Second), client.TopicSegmentAge(time.Second)}
	for work, c := range map[string]struct {
		topic []client.TopicOption
		by    string
	}{"compaction": {promptlyCompacted, "compaction by transaction"}, "retention": {promptlyRemoved, "transaction"}} {
		t.Run(work, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				s := standaloneSite(t, c.topic...)
				s.queue() // it waits for the transaction, and is not to blame
				p, err := s.cl.NewTransactionalProducer(t.Context(), "billing", client.TransactionTimeout(time.Hour))
				require.NoError(t, err)
				tx, err := p.Begin(t.Context())
				require.NoError(t, err)
				_, err = tx.Send(t.Context(), client.Message{Topic: "t", Key: []byte("k"), Value: []byte("open")})
				require.NoError(t, err)
				s.sendVersions(0, 3)

				notice := `the transaction of "billing" holds back the ` + work + " of topic t"
				testenv.Sleep(4 * round)
				require.Equal(t, []string{"0, " + c.by + ", billing"}, s.holds(s.cl))
				require.NotContains(t, s.notices(s.cl), notice)
				testenv.Sleep(5 * time.Minute)
				require.Contains(t, s.notices(s.cl), notice)

				require.NoError(t, tx.Abort(t.Context()))
				testenv.Sleep(2 * round)
				require.NotContains(t, strings.Join(append(s.holds(s.cl), s.notices(s.cl)...), "\n"), "transaction")
			})
		})
	}
}
