package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// readersLimit is the size limit of the topics in this file.
const readersLimit = 256 << 10

// withReader runs test on a cluster with authentication. reader may read "t", and use the queues and groups "mine*".
func withReader(t *testing.T, o clustertest.Options, topic []client.TopicOption, test func(s *site, reader *client.Client)) {
	testenv.Run(t, func(t *testing.T) {
		secured := clustertest.WithAuth(t)
		o.Server, o.Prepare = secured.Server, secured.Prepare
		s := &site{T: t, Cluster: clustertest.Start(t, o)}
		s.cl = s.Client(client.User("root", "secret"))
		_, err := s.cl.EnsureTopic(t.Context(), "t", topic...)
		require.NoError(t, err)
		s.producer, err = s.cl.NewProducer()
		require.NoError(t, err)
		reader := s.addUser("reader", 0)
		s.allowReader(access.ResourceTopic, "t", protocol.RightRead, protocol.RightDescribe)
		s.allowReader(access.ResourceGroup, "mine", protocol.RightRead, protocol.RightCreate, protocol.RightDelete, protocol.RightDescribe)
		test(s, reader)
		require.NoError(t, s.producer.Close(t.Context()))
	})
}

func (s *site) addUser(name string, roles access.Roles) *client.Client {
	_, err := s.cl.PutUser(s.Context(), name, access.UserChange{New: true, Roles: &roles})
	require.NoError(s, err)
	token, _, err := s.cl.NewToken(s.Context(), name, time.Time{})
	require.NoError(s, err)
	return s.Client(client.Token(token))
}

func (s *site) allowReader(on access.Resource, prefix string, rights ...protocol.Right) {
	require.NoError(s, s.cl.PutRule(s.Context(), access.Rule{Subject: access.SubjectUser, Name: "reader", Resource: on,
		Match: access.MatchPrefix, Pattern: prefix, Rights: access.RightsOf(rights...)}))
	s.Settle()
}

func (s *site) queueOf(user *client.Client, name string, options ...client.QueueOption) *client.Queue {
	q, err := user.Queue("t", name, append(options, client.Prefetch(1))...)
	require.NoError(s, err)
	_, err = q.Ensure(s.Context())
	require.NoError(s, err)
	return q
}

// publishPadded publishes n messages with so many bytes of padding, and returns their values without it.
func (s *site) publishPadded(n, padding int) (values []string) {
	for i := range n {
		values = append(values, fmt.Sprint(i))
		s.send(client.Message{Value: []byte(values[i] + strings.Repeat(".", padding))})
	}
	return values
}

// settleEach settles the next n deliveries of a queue.
func (s *site) settleEach(q *client.Queue, n int, settle func(*client.Delivery) error) {
	next, stop := s.consume(q)
	defer stop()
	for range n {
		require.NoError(s, settle(next()))
	}
}

func (s *site) returnResults(q *client.Queue, n, size int) {
	s.settleEach(q, n, func(d *client.Delivery) error { return d.AckWithResult(s.Context(), strings.Repeat("r", size)) })
}

func (s *site) requireSmallLogs(most int64) {
	s.onEveryNode(func(n *clustertest.Node) {
		topic, err := n.Broker.Topic("t")
		require.NoError(s, err)
		log := topic.Partitions()[0].Log()
		size, _ := log.Size()
		archived, _ := log.Archived()
		require.LessOrEqual(s, size+archived, most)
	})
}

func TestWhatAReaderStoresRemovesNoMessageAndStaysBounded(t *testing.T) {
	for name, flood := range map[string]func(s *site, reader *client.Client){
		"results": func(s *site, reader *client.Client) { s.returnResults(s.queueOf(reader, "mine"), 8, 100_000) },
		"reasons": func(s *site, reader *client.Client) {
			s.settleEach(s.queueOf(reader, "mine", client.MaxAttempts(0)), 500, func(d *client.Delivery) error {
				return d.NackIn(s.Context(), time.Millisecond, strings.Repeat("r", 1000))
			})
		},
		"commits": func(s *site, reader *client.Client) {
			for i := range uint64(1300) {
				require.NoError(s, reader.CommitGroup(s.Context(), "mine"+strings.Repeat("e", 250), "t", map[uint32]uint64{0: i % 10}))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withReader(t, clustertest.Options{}, []client.TopicOption{client.TopicRetentionBytes(readersLimit)}, func(s *site, reader *client.Client) {
				want := s.publishPadded(20, 0)
				other := s.queueOf(s.addUser("worker", access.RoleConsumer), "q")
				s.returnResults(other, 1, 20_000)

				flood(s, reader)
				s.restartAll() // before retention has run
				testenv.Sleep(30 * time.Second)
				flood(s, reader)
				testenv.Sleep(30 * time.Second)

				s.onEveryNode(func(*clustertest.Node) {
					require.Equal(s, want, s.values("t"))
					require.EqualValues(s, 19, s.counts().Ready)
					status, err := other.Status(s.Context(), client.JobAt(0, 0))
					require.NoError(s, err)
					require.Equal(s, 20_000, len(status.Result), "the other queue keeps its older result")
				})
				s.requireSmallLogs(readersLimit + 4<<10)

				s.publishPadded(20, 30_000)
				testenv.Sleep(30 * time.Second)
				require.Less(s, len(s.values("t")), 10, "the limit still applies to messages")
			})
		})
	}
}

func TestPrunedJobsStaySettledAndTheNewestResultsStay(t *testing.T) {
	withReader(t, clustertest.Options{}, []client.TopicOption{client.TopicRetentionBytes(readersLimit)}, func(s *site, _ *client.Client) {
		s.publishPadded(20, 0)
		q := s.queueOf(s.cl, "q")
		s.returnResults(q, 19, 30_000)
		testenv.Sleep(30 * time.Second)
		s.restartAll()
		s.onEveryNode(func(*clustertest.Node) {
			require.EqualValues(s, 1, s.counts().Ready)
			oldest, err := q.Status(s.Context(), client.JobAt(0, 0))
			require.NoError(s, err)
			require.Equal(s, protocol.StateSettled, oldest.State)
			newest, err := q.Status(s.Context(), client.JobAt(0, 18))
			require.NoError(s, err)
			require.Equal(s, 30_000, len(newest.Result))
		})
	})
}

func TestResultsDisplaceNothingFromAnArchive(t *testing.T) {
	topic := []client.TopicOption{client.TopicRetention(time.Minute), client.TopicArchive(true), client.TopicArchiveBytes(readersLimit)}
	withReader(t, clustertest.Options{}, topic, func(s *site, reader *client.Client) {
		s.publishPadded(10, 0)
		s.returnResults(s.queueOf(reader, "mine"), 10, 100_000)
		testenv.Sleep(3 * time.Minute)
		require.Empty(s, s.values("t"))
		s.onEveryNode(func(*clustertest.Node) {
			archived := 0
			for _, err := range s.cl.Read(s.Context(), "t", client.IncludeDeleted(), client.From(protocol.Start), client.Until(protocol.End)) {
				require.NoError(s, err)
				archived++
			}
			require.Equal(s, 10, archived)
		})
		s.requireSmallLogs(readersLimit)
	})
}

func TestResultsDoNotFillTheDisk(t *testing.T) {
	var disk volume
	disk.capacity.Store(24 << 20)
	o := clustertest.Options{Nodes: 1, Broker: func(o *broker.Options) { o.ReserveBytes = 2 << 20 },
		Fault: func(n *clustertest.Node, op vfs.Op) error { return disk.decide(n.Disk, op) }}
	withReader(t, o, nil, func(s *site, reader *client.Client) {
		const jobs = 80
		s.publishPadded(jobs, 0)
		s.settleEach(s.queueOf(reader, "mine"), jobs, func(d *client.Delivery) error {
			testenv.Sleep(time.Second)
			require.False(s, s.Nodes[0].Broker.Health().DiskFull)
			return d.AckWithResult(s.Context(), strings.Repeat("r", 500_000))
		})
		s.publishPadded(1, 0)
		require.Len(s, s.values("t"), jobs+1)
	})
}

func (s *site) backlogNow() protocol.Backlog {
	b, err := s.cl.Backlog(s.Context(), "t")
	require.NoError(s, err)
	return b
}

func TestARestrictedReaderDoesNotThrottlePublishers(t *testing.T) {
	withReader(t, clustertest.Options{}, []client.TopicOption{client.TopicMaxBacklog(3)}, func(s *site, reader *client.Client) {
		work := s.queueOf(s.addUser("worker", access.RoleConsumer), "q")
		s.queueOf(reader, "mine-queue")
		require.NoError(s, reader.CommitGroup(s.Context(), "mine-group", "t", map[uint32]uint64{0: 0}))
		s.onEveryNode(func(*clustertest.Node) {
			s.publishPadded(3, 0)
			b := s.backlogNow()
			require.NotZero(s, b.Full, "publishers wait for the role consumer")
			require.Equal(s, "q", b.Subscription)
			s.returnResults(work, 3, 1)
			require.Zero(s, s.backlogNow().Messages)
		})

		testenv.Sleep(15 * time.Second)
		notices := health.Describe(s.Leader("t", 0).Broker.Warnings(), func(string) bool { return true }, true)
		require.Contains(s, strings.Join(notices, "\n"), "do not slow publishers: mine-queue of t")
		s.allowReader(access.ResourceGroup, "mine-queue", protocol.RightWrite) // as the notice advises
		require.EqualValues(s, 9, s.backlogNow().Messages)
	})
}

func TestPublishersWaitForTheFastestOfOnlyRestrictedReaders(t *testing.T) {
	withReader(t, clustertest.Options{Nodes: 1}, []client.TopicOption{client.TopicMaxBacklog(3)}, func(s *site, reader *client.Client) {
		work := s.queueOf(reader, "mine-work")
		s.publishPadded(3, 0)
		require.NotZero(s, s.backlogNow().Full)
		s.queueOf(reader, "mine-idle")
		s.returnResults(work, 2, 1)
		require.EqualValues(s, 1, s.backlogNow().Messages)
	})
}

func TestARestrictedQueueDisplacesNoDeadLetters(t *testing.T) {
	withReader(t, clustertest.Options{}, nil, func(s *site, reader *client.Client) {
		s.limitLetters()
		s.publishPadded(20, 30_000)
		other := s.queueOf(s.cl, "q")
		s.killEach(other, 1)
		s.killEach(s.queueOf(reader, "mine"), 20)
		s.killEach(other, 1)
		testenv.Sleep(30 * time.Second)
		require.Equal(s, []string{"0", "0", "1", "2", "3", "1"}, s.values("t.dlq"))

		_, err := s.cl.AlterTopic(s.Context(), "t.dlq", protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: 8 * readersLimit}})
		require.NoError(s, err)
		testenv.Sleep(time.Minute)
		require.Len(s, s.values("t.dlq"), 22, "the letters that waited are not lost")
	})
}

func TestDeletingAGroupNeedsTheRightToReadItsTopics(t *testing.T) {
	withReader(t, clustertest.Options{}, nil, func(s *site, reader *client.Client) {
		_, err := s.cl.EnsureTopic(s.Context(), "other")
		require.NoError(s, err)
		for _, topic := range []string{"t", "other"} {
			require.NoError(s, s.cl.CommitGroup(s.Context(), "mine", topic, map[uint32]uint64{0: 0}))
		}
		_, err = reader.DeleteGroup(s.Context(), "mine")
		require.ErrorIs(s, err, protocol.Denied)
		require.NotContains(s, err.Error(), "other")

		s.allowReader(access.ResourceTopic, "other", protocol.RightRead)
		partitions, err := reader.DeleteGroup(s.Context(), "mine")
		require.NoError(s, err)
		require.Equal(s, 2, partitions)
	})
}

func TestAWithheldCallbackIsFollowedAfterAPruning(t *testing.T) {
	withReader(t, clustertest.Options{Nodes: 1}, []client.TopicOption{client.TopicRetentionBytes(readersLimit)}, func(s *site, _ *client.Client) {
		s.publishPadded(20, 0)
		q := s.queueOf(s.cl, "q", client.BeginAt(protocol.End))
		first := s.send(step("first")).Job()
		s.settleEach(q, 1, func(d *client.Delivery) error {
			return d.Batch(s.Context(), []client.Message{step("part")}, step("callback").AllowingFailedParts())
		})
		s.settleEach(q, 2, func(d *client.Delivery) error { return dying(s.Context(), d) })
		testenv.Sleep(5 * time.Second)
		// The copy of the callback is withheld until that of the part has run.
		stats, err := q.Redrive(s.Context(), client.RedriveOptions{})
		require.NoError(s, err)
		require.EqualValues(s, 2, stats.Redriven)

		// The pruning removes the record that links a job of another queue to its step.
		other := s.queueOf(s.cl, "other")
		s.settleEach(other, 1, func(d *client.Delivery) error { return d.Then(s.Context(), step("next")) })
		s.returnResults(other, 21, 30_000)
		testenv.Sleep(30 * time.Second)
		topic, err := s.Nodes[0].Broker.Topic("t")
		require.NoError(s, err)
		log := topic.Partitions()[0].Log()
		callback := log.Written().Offset - 2
		require.True(s, log.RemovedFrom(logread.IndexOfOffset(log, callback)).Links)

		for _, job := range []client.Job{first, client.JobAt(0, callback)} {
			status, err := q.Status(s.Context(), job.Follow())
			require.NoError(s, err)
			require.Equal(s, protocol.StateWaiting, status.State)
		}
	})
}
