package integration

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// withLimitedTopic is withReader for a topic with a size limit.
func withLimitedTopic(t *testing.T, nodes int, limit int64, test func(s *site, reader *client.Client)) {
	withReader(t, clustertest.Options{Nodes: nodes}, []client.TopicOption{client.TopicRetentionBytes(limit)}, test)
}

// servedPartition returns partition 0 of "t" on its leader.
func (s *site) servedPartition() *partition.Core {
	topic, err := s.Leader("t", 0).Broker.Topic("t")
	require.NoError(s, err)
	return topic.Partitions()[0].Core
}

func TestCommitsInTransactionsRemoveNoMessage(t *testing.T) {
	const limit, commits = 64 << 10, 400
	withLimitedTopic(t, 1, limit, func(s *site, reader *client.Client) {
		s.allowReader(access.ResourceTransaction, "mine", protocol.RightWrite, protocol.RightDescribe)
		want := s.publishPadded(20, 1000)
		p, err := reader.NewTransactionalProducer(s.Context(), "mine")
		require.NoError(s, err)
		for range commits {
			tx, err := p.Begin(s.Context())
			require.NoError(s, err)
			require.NoError(s, tx.CommitOffset("mine", "t", 0, 7))
			require.NoError(s, tx.Commit(s.Context()))
		}
		require.NoError(s, p.Close(s.Context()))
		s.restartAll() // so that the active segment is counted from its file
		testenv.Sleep(time.Minute)
		s.restartAll()

		require.Equal(s, want, s.values("t"))
		require.Less(s, s.servedPartition().Log().Usage().Readers, int64(limit))
		committed, _ := s.servedPartition().Groups().CommittedWithMetadata("mine")
		require.EqualValues(s, 7, committed)
	})
}

func TestPruningKeepsTheOutcomesOfTransactions(t *testing.T) {
	withLimitedTopic(t, 3, readersLimit, func(s *site, _ *client.Client) {
		p, err := s.cl.NewTransactionalProducer(s.Context(), "x")
		require.NoError(s, err)
		for _, value := range []string{"first", "aborted", "last"} {
			tx, err := p.Begin(s.Context())
			require.NoError(s, err)
			_, err = tx.Send(s.Context(), client.Message{Topic: "t", Value: []byte(value)})
			require.NoError(s, err)
			end := tx.Commit
			if value == "aborted" {
				end = tx.Abort
			}
			require.NoError(s, end(s.Context()))
		}
		require.NoError(s, p.Close(s.Context()))
		s.floodWithMetadata()
		s.restartAll()
		s.onEveryNode(func(*clustertest.Node) { require.Equal(s, []string{"first", "last"}, s.values("t")) })
		s.requireSmallLogs(readersLimit)
	})
}

// commitResult receives the result of a commit.
type commitResult chan error

func (r commitResult) Committed(_ int, err error) { r <- err }

func (s *site) commitWithMetadata(group, metadata string) {
	result := make(commitResult, 1)
	s.servedPartition().Groups().StartCommitWithMetadata(protocol.GroupOffset{Group: group, Offset: 1}, metadata, result, 0)
	require.NoError(s, <-result)
}

// floodWithMetadata commits several times readersLimit, and waits for the pruning.
func (s *site) floodWithMetadata() {
	for i := range 30 {
		s.commitWithMetadata("mine", fmt.Sprint(i, strings.Repeat("m", 30_000)))
	}
	testenv.Sleep(30 * time.Second)
}

func TestAFloodOfCommitMetadataKeepsThatOfOtherGroups(t *testing.T) {
	withLimitedTopic(t, 3, readersLimit, func(s *site, _ *client.Client) {
		want := s.publishPadded(5, 0)
		s.commitWithMetadata("other", "kept")
		s.floodWithMetadata()
		s.restartAll()
		s.onEveryNode(func(*clustertest.Node) {
			require.Equal(s, want, s.values("t"))
			committed, metadata := s.servedPartition().Groups().CommittedWithMetadata("other")
			require.EqualValues(s, 1, committed)
			require.Equal(s, "kept", metadata)
		})
		s.requireSmallLogs(readersLimit)
	})
}

func TestAReplicaThatMissedAPruningHasTheSameQueue(t *testing.T) {
	withLimitedTopic(t, 3, readersLimit, func(s *site, _ *client.Client) {
		want := s.publishPadded(20, 0)
		q := s.queueOf(s.cl, "q")
		late := s.Nodes[(slices.Index(s.Nodes, s.Leader("t", 0))+1)%len(s.Nodes)]
		late.Kill()
		s.returnResults(q, 19, 30_000)
		testenv.Sleep(time.Minute)
		require.NotZero(s, s.servedPartition().Log().Gaps())
		late.Start()
		s.onEveryNode(func(*clustertest.Node) {
			require.Equal(s, want, s.values("t"))
			require.EqualValues(s, 19, s.counts().Acked)
		})
	})
}

func TestAnOpenBatchKeepsItsResultsButNotItsRetries(t *testing.T) {
	withLimitedTopic(t, 1, readersLimit, func(s *site, _ *client.Client) {
		s.publishPadded(1, 0)
		next, stop := s.consume(s.queueOf(s.cl, "q", client.MaxAttempts(0)))
		defer stop()
		want := []string{"small", strings.Repeat("r", 20_000), "late"}
		require.NoError(s, next().Batch(s.Context(), []client.Message{step("a"), step("b"), step("c")}, step("callback")))
		require.NoError(s, next().AckWithResult(s.Context(), want[0]))
		require.NoError(s, next().AckWithResult(s.Context(), want[1]))
		for range 400 {
			require.NoError(s, next().NackIn(s.Context(), time.Millisecond, strings.Repeat("r", 1000)))
		}
		require.NoError(s, next().NackIn(s.Context(), time.Minute, "later"))
		testenv.Sleep(30 * time.Second)
		s.requireSmallLogs(readersLimit)

		require.NoError(s, next().AckWithResult(s.Context(), want[2]))
		var results []string
		for part, err := range next().Parts(s.Context()) {
			require.NoError(s, err)
			results = append(results, part.Result)
		}
		require.Equal(s, want, results)
	})
}

func TestADeadCallbackKeepsItsPartsWhileItsLetterWaits(t *testing.T) {
	withLimitedTopic(t, 1, readersLimit, func(s *site, _ *client.Client) {
		s.publishPadded(1, 0)
		q := s.queueOf(s.cl, "q")
		next, stop := s.consume(q)
		defer stop()
		flood := func() {
			s.publishPadded(20, 0)
			for range 20 {
				require.NoError(s, next().AckWithResult(s.Context(), strings.Repeat("x", 30_000)))
			}
			testenv.Sleep(30 * time.Second)
			s.requireSmallLogs(readersLimit)
		}
		want := []string{strings.Repeat("r", 20_000), "chained"}
		require.NoError(s, next().Batch(s.Context(), []client.Message{step("a"), step("b")}, step("callback")))
		require.NoError(s, next().AckWithResult(s.Context(), want[0]))
		require.NoError(s, next().Then(s.Context(), step("c")))
		require.NoError(s, next().AckWithResult(s.Context(), want[1]))
		require.NoError(s, next().Dead(s.Context(), "the database was down"))
		flood()

		_, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{})
		require.NoError(s, err)
		callback := next()
		var results []string
		for part, err := range callback.Parts(s.Context()) {
			require.NoError(s, err)
			results = append(results, part.Result)
		}
		require.Equal(s, want, results)

		require.NoError(s, callback.Dead(s.Context(), "it is still down"))
		testenv.Sleep(time.Second)
		_, err = s.cl.DropDeadLetters(s.Context(), "t.dlq", nil, 0)
		require.NoError(s, err)
		flood()
		part, err := q.Status(s.Context(), client.JobAt(0, 1))
		require.NoError(s, err)
		require.Equal(s, protocol.StateSettled, part.State, "a dropped letter keeps nothing")
	})
}

func TestADeadCallbackMakesNoRewriteReadOtherMessages(t *testing.T) {
	const others, size = 40, 100_000
	var read atomic.Int64
	count := func(_ *clustertest.Node, op vfs.Op) error {
		if op.Kind == vfs.OpRead {
			read.Add(op.Size)
		}
		return nil
	}
	withReader(t, clustertest.Options{Nodes: 1, Fault: count}, nil, func(s *site, _ *client.Client) {
		s.publishPadded(others, size)
		s.publishPadded(1, 0)
		next, stop := s.consume(s.queueOf(s.cl, "q"))
		for range others {
			require.NoError(s, next().Ack(s.Context()))
		}
		require.NoError(s, next().Batch(s.Context(), []client.Message{step("part")}, step("callback")))
		require.NoError(s, next().Ack(s.Context()))
		require.NoError(s, next().Dead(s.Context(), "the database was down"))
		stop()
		s.publishPadded(others, size)
		testenv.Sleep(time.Second)
		read.Store(0)
		_, err := s.servedPartition().Retention().Needs(s.Context(), retention.Pruning)
		require.NoError(s, err)
		require.Less(s, read.Load(), int64(others*size))
	})
}

func TestADeadCallbackKeepsAPartThatWasRedrivenAfterItsDeath(t *testing.T) {
	withLimitedTopic(t, 1, readersLimit, func(s *site, _ *client.Client) {
		s.publishPadded(1, 0)
		next, stop := s.consume(s.queueOf(s.cl, "q"))
		defer stop()
		redriveOne := func() {
			testenv.Sleep(time.Second)
			_, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{Limit: 1})
			require.NoError(s, err)
		}
		want := strings.Repeat("r", 20_000)
		require.NoError(s, next().Batch(s.Context(), []client.Message{step("part")}, step("callback").AllowingFailedParts()))
		require.NoError(s, next().Dead(s.Context(), "the part has failed"))
		require.NoError(s, next().Dead(s.Context(), "so has the callback"))
		redriveOne()
		require.NoError(s, next().AckWithResult(s.Context(), want))
		s.publishPadded(20, 0)
		for range 20 {
			require.NoError(s, next().AckWithResult(s.Context(), strings.Repeat("x", 30_000)))
		}
		testenv.Sleep(30 * time.Second)
		s.requireSmallLogs(readersLimit)
		redriveOne()
		var results []string
		for part, err := range next().Parts(s.Context()) {
			require.NoError(s, err)
			results = append(results, part.Result)
		}
		require.Equal(s, []string{want}, results)
	})
}

func TestADeadCallbackWhosePartsExceedTheAllowanceStaysInItsFlow(t *testing.T) {
	withLimitedTopic(t, 1, readersLimit, func(s *site, _ *client.Client) {
		s.publishPadded(1, 0)
		q := s.queueOf(s.cl, "q")
		next, stop := s.consume(q)
		defer stop()
		parts := slices.Repeat([]client.Message{step("part")}, 20)
		require.NoError(s, next().Batch(s.Context(), parts, step("callback")))
		for range parts {
			require.NoError(s, next().AckWithResult(s.Context(), strings.Repeat("r", 30_000)))
		}
		require.NoError(s, next().Dead(s.Context(), "the database was down"))
		testenv.Sleep(10 * time.Minute)
		s.requireSmallLogs(readersLimit)
		end, err := q.Wait(s.Context(), client.JobAt(0, 0))
		require.NoError(s, err)
		require.Equal(s, protocol.StateDead, end.State)
	})
}

func TestPruningFreesADiskWithoutRoomForTheResultsThatWouldStay(t *testing.T) {
	var disk volume
	disk.capacity.Store(4 << 30)
	o := clustertest.Options{Nodes: 1, Broker: func(o *broker.Options) { o.ReserveBytes = 2 << 20 },
		Fault: func(n *clustertest.Node, op vfs.Op) error { return disk.decide(n.Disk, op) }}
	withReader(t, o, nil, func(s *site, _ *client.Client) {
		want := s.publishPadded(31, 0)
		s.returnResults(s.queueOf(s.cl, "q"), 30, 500_000)
		require.NoError(s, s.servedPartition().PartLog().Seal())
		disk.capacity.Store(used(s.Nodes[0].Disk, ".") + 1<<20)
		testenv.Sleep(time.Minute)
		s.requireSmallLogs(15 * 500_000)
		require.Greater(s, used(s.Nodes[0].Disk, "topics"), int64(10*500_000), "the newest results stay")

		s.restartAll()
		require.Equal(s, want, s.values("t"))
		require.EqualValues(s, 1, s.counts().Ready)
		s.publishPadded(1, 0)
	})
}

func TestARestrictedQueueWithDeadExpiredCannotLiftTheSizeLimit(t *testing.T) {
	for queue, holds := range map[string]bool{"mine": false, "q": true} {
		withLimitedTopic(t, 1, readersLimit, func(s *site, _ *client.Client) {
			next, stop := s.consume(s.queueOf(s.cl, queue, client.DeadExpired()))
			defer stop()
			s.publishPadded(12, 30_000)
			require.NoError(s, next().Extend(s.Context(), time.Hour))
			testenv.Sleep(30 * time.Second)
			require.Len(s, s.values("t"), 12, "retention waits below twice the limit")

			s.publishPadded(12, 30_000)
			testenv.Sleep(30 * time.Second)
			require.Equal(s, holds, len(s.values("t")) == 24, queue)
		})
	}
}

// limitLetters creates "t.dlq" with a size limit.
func (s *site) limitLetters() {
	_, err := s.cl.EnsureTopic(s.Context(), "t.dlq", client.TopicRetentionBytes(readersLimit))
	require.NoError(s, err)
}

// killEach dead-letters the next n deliveries of a queue, one at a time.
func (s *site) killEach(q *client.Queue, n int) {
	s.settleEach(q, n, func(d *client.Delivery) error {
		defer testenv.Sleep(time.Second)
		return d.Dead(s.Context(), "bad")
	})
}

func TestARestrictedQueueDisplacesItsOwnDeadLetters(t *testing.T) {
	withReader(t, clustertest.Options{}, nil, func(s *site, reader *client.Client) {
		s.limitLetters()
		s.publishPadded(20, 30_000)
		s.killEach(s.queueOf(reader, "mine"), 20)
		testenv.Sleep(30 * time.Second)
		require.Contains(s, s.values("t.dlq"), "19")
		require.NotContains(s, s.values("t.dlq"), "0")
	})
}

func TestDeadLettersThatWaitStopNoPublisher(t *testing.T) {
	withReader(t, clustertest.Options{}, []client.TopicOption{client.TopicMaxBacklog(20)}, func(s *site, reader *client.Client) {
		s.limitLetters()
		s.publishPadded(20, 30_000)
		s.killEach(s.queueOf(reader, "mine-other"), 1)
		s.killEach(s.queueOf(reader, "mine"), 20)
		s.restartAll()
		testenv.Sleep(30 * time.Second)
		require.Len(s, s.values("t.dlq"), 5)
		require.Zero(s, s.backlogNow().Messages)

		letters, err := s.cl.Queue("t.dlq", settingrules.DeadLetterQueue)
		require.NoError(s, err)
		s.returnResults(letters, 1, 1) // settles the other queue's letter, as a drop or a redrive does
		testenv.Sleep(30 * time.Second)
		require.Contains(s, s.values("t.dlq"), "19")
	})
}

func TestAPrincipalWithOnlyRulesDoesNotThrottlePublishers(t *testing.T) {
	withReader(t, clustertest.Options{Nodes: 1}, []client.TopicOption{client.TopicMaxBacklog(3)}, func(s *site, _ *client.Client) {
		work := s.queueOf(s.cl, "q")
		s.queueOf(s.cl, "shop")
		s.publishPadded(3, 0)
		s.returnResults(work, 3, 1)
		require.EqualValues(s, 3, s.backlogNow().Messages)
		for resource, name := range map[access.Resource]string{access.ResourceTopic: "t", access.ResourceGroup: "shop"} {
			require.NoError(s, s.cl.PutRule(s.Context(), access.Rule{Subject: access.SubjectUser, Name: "CN=shop", Resource: resource,
				Match: access.MatchExact, Pattern: name, Rights: access.RightsOf(protocol.RightRead)}))
		}
		require.Zero(s, s.backlogNow().Messages)
	})
}
