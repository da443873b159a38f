package integration

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// onStandalone is onCluster for one broker. The site has no Cluster.
func onStandalone(t *testing.T, change func(*broker.Options), test func(s *site)) {
	testenv.Run(t, func(t *testing.T) {
		s := &site{T: t, cl: testenv.Start(t, brokertest.Options{Broker: change}).Client()}
		_, err := s.cl.EnsureTopic(t.Context(), "t")
		require.NoError(t, err)
		s.producer, err = s.cl.NewProducer()
		require.NoError(t, err)
		test(s)
	})
}

// inMemory gives a broker 8 MiB of storage, of which 2 MiB are the reserve.
func inMemory(t *testing.T) func(*broker.Options) {
	disk, err := vfs.Volatile(8 << 20)
	require.NoError(t, err)
	return func(o *broker.Options) { o.FS = disk }
}

// publishUntilFull returns the setting that refused a message.
func (s *site) publishUntilFull() string {
	p, err := s.cl.NewProducer(client.NoRetry())
	require.NoError(s, err)
	defer p.Close(s.Context()) // it repeats the refusal
	for err == nil {
		_, err = p.Send(s.Context(), client.Message{Topic: "t", Value: make([]byte, 50_000)})
	}
	require.ErrorIs(s, err, protocol.NoSpace)
	return protocol.AsError(err).Setting
}

func setFreeSpace(bytes uint64, nodes ...*clustertest.Node) {
	for _, n := range nodes {
		n.Disk.SetSpace(bytes, 1<<40)
	}
	testenv.Sleep(2 * time.Second)
}

// endInEveryWay publishes a job for each kind of ending, calls fill, and requires that the queue drains.
func (s *site) endInEveryWay(fill func()) {
	_, err := s.cl.EnsureTopic(s.Context(), "other")
	require.NoError(s, err)
	q := s.queue()
	for _, ending := range []string{"then", "delay", "batch", "result", "transaction", "dead"} {
		s.send(client.Message{Value: []byte(ending)})
	}
	fill()
	accepted := s.counts().Accepted + 5 // two successors, two parts and a callback
	working, stop := context.WithTimeout(s.Context(), 8*time.Second)
	defer stop()
	_ = q.Work(working, 2, func(ctx context.Context, d *client.Delivery) error { // it ends with its context
		switch string(d.Value) {
		case "then":
			return d.Then(ctx, client.Message{})
		case "delay":
			return d.Then(ctx, client.Message{Delay: time.Second})
		case "batch":
			return d.Batch(ctx, make([]client.Message, 2), client.Message{})
		case "result":
			return d.AckWithResult(ctx, strings.Repeat("x", 20_000))
		case "transaction":
			return d.AckAndSendAtomic(ctx, s.producer, client.Message{Topic: "other", Value: []byte("sent")})
		case "dead":
			return d.Dead(ctx, "failed")
		}
		return nil
	})
	require.Equal(s, protocol.QueueCounts{Accepted: accepted, Acked: accepted - 1, Dead: 1}, s.counts())
	require.Equal(s, []string{"sent"}, s.values("other"))
	require.Equal(s, []string{"dead"}, s.values("t.dlq"))
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestJobsEndInEveryWayOnAFullDisk(t *testing.T) {
	t.Run("in memory", func(t *testing.T) {
		onStandalone(t, inMemory(t), func(s *site) {
			_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{
				{ID: protocol.SettingRetention, Value: 1000}, {ID: protocol.SettingRetentionPolicy, Value: uint64(protocol.RetainInterest)}})
			require.NoError(s, err)
			s.endInEveryWay(func() {
				require.Equal(s, "storage.in_memory", s.publishUntilFull())
				testenv.Sleep(afterMaintenance)
			})
			s.send(client.Message{Value: large("the finished jobs have made room")})
		})
	})
	for name, full := range map[string]func(*site) []*clustertest.Node{
		"all nodes":     func(s *site) []*clustertest.Node { return s.Nodes },
		"the followers": func(s *site) []*clustertest.Node { return s.Others(s.Leader("t", 0)) },
	} {
		t.Run(name, func(t *testing.T) {
			onCluster(t, nil, func(s *site) {
				s.endInEveryWay(func() {
					setFreeSpace(15<<20, full(s)...)
					require.Equal(s, "storage.reserve_bytes", s.publishUntilFull())
				})
			})
		})
	}
}

// requireAcksAndTrims requires that a job's successor is refused, while its ack and a trim work.
func (s *site) requireAcksAndTrims(d *client.Delivery) {
	require.ErrorIs(s, s.continueBriefly(d), protocol.NoSpace)
	require.NoError(s, d.Ack(s.Context()))
	_, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.End, false)
	require.NoError(s, err)
}

func (s *site) continueBriefly(d *client.Delivery) error {
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
	defer cancel()
	return d.Then(ctx, client.Message{Value: make([]byte, 50_000)})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestFlowsLeaveSpaceForAcksAndTrims(t *testing.T) {
	t.Run("in memory", func(t *testing.T) {
		onStandalone(t, inMemory(t), func(s *site) {
			next, stop := s.consume(s.queue())
			defer stop()
			s.publishUntilFull()
			continued := 0
			for s.continueBriefly(next()) == nil {
				continued++
			}
			require.InDelta(s, 9, continued, 2, "1 MiB, for successors that are written twice")
			s.requireAcksAndTrims(next())
		})
	})
	t.Run("on followers", func(t *testing.T) {
		onCluster(t, nil, func(s *site) {
			next, stop := s.consume(s.queue())
			defer stop()
			s.send(client.Message{})
			setFreeSpace(7<<20, s.Others(s.Leader("t", 0))...)
			s.requireAcksAndTrims(next())
		})
	})
}

func TestALeaderThatAcksAheadDoesNotRelyOnTheReserveOfItsFollowers(t *testing.T) {
	onCluster(t, []client.TopicOption{client.TopicReplicaAck(protocol.ReplicaAckLeader)}, func(s *site) {
		next, stop := s.consume(s.queue())
		defer stop()
		s.send(client.Message{})
		setFreeSpace(15<<20, s.Others(s.Leader("t", 0))...)
		s.requireAcksAndTrims(next())
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestALeaderStopsAckingAheadSoThatJobsEndOnFullFollowers(t *testing.T) {
	onCluster(t, []client.TopicOption{client.TopicReplicaAck(protocol.ReplicaAckLeader)}, func(s *site) {
		s.endInEveryWay(func() {
			setFreeSpace(15<<20, s.Others(s.Leader("t", 0))...)
			testenv.Sleep(afterMaintenance)
		})
		setFreeSpace(1<<39, s.Nodes...)
		testenv.Sleep(afterMaintenance)
		topic, err := s.Leader("t", 0).Broker.Topic("t")
		require.NoError(s, err)
		require.True(s, topic.Partitions()[0].LeaderAcks().AcksAhead())
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestFullFollowersStopLeasesAndPutPartsFirst(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		q, followers := s.queue(client.Prefetch(1)), s.Others(s.Leader("t", 0))
		for range 10 {
			s.send(client.Message{Value: []byte("job")})
		}
		setFreeSpace(1<<20, followers...)
		var jobs, jobsBeforeAPart atomic.Int32
		started := startWorkers(s.T, q, 1, func(ctx context.Context, d *client.Delivery) error {
			time.Sleep(100 * time.Millisecond)
			if string(d.Value) != "job" {
				jobsBeforeAPart.CompareAndSwap(0, jobs.Load())
				return nil
			}
			jobs.Add(1)
			return d.Batch(ctx, make([]client.Message, 1), client.Message{})
		})
		testenv.Sleep(time.Second)
		require.Zero(s, started.Load())
		setFreeSpace(15<<20, followers...)
		testenv.Sleep(afterMaintenance)
		require.EqualValues(s, 30, s.counts().Acked)
		require.Less(s, jobsBeforeAPart.Load(), int32(6))
	})
}

func TestAHoldNamesAnOpenBatchAndALackOfSpace(t *testing.T) {
	onSmallDisk(t, func(s *site, free func(uint64)) {
		_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{
			{ID: protocol.SettingRetention, Value: 1000}, {ID: protocol.SettingRetentionPolicy, Value: uint64(protocol.RetainInterest)}})
		require.NoError(s, err)
		next, stop := s.consume(s.queue())
		defer stop()
		s.send(client.Message{})
		require.NoError(s, next().Batch(s.Context(), make([]client.Message, 1), client.Message{}))
		testenv.Sleep(afterMaintenance)
		require.Equal(s, []string{"0, batch, q"}, s.holds(s.cl))
		free(7 << 20)
		testenv.Sleep(afterMaintenance)
		require.Equal(s, []string{"0, disk space, q"}, s.holds(s.cl))
		var reply adminwire.HealthReply
		require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpHealth, health.NoticeCheck,
			&adminwire.Health{}, &reply))
		require.Contains(s, strings.Join(health.TakeWarnings(&reply), "\n"), "its jobs have no disk space to end")
	})
}

func TestACallbackWithoutSpaceIsNotTriedAgainAtEachStep(t *testing.T) {
	disk := vfs.NewMem()
	onStandalone(t, func(o *broker.Options) { o.FS = disk }, func(s *site) {
		ctx := s.Context()
		next, stop := s.consume(s.queue())
		defer stop()
		s.send(client.Message{})
		require.NoError(s, next().Batch(ctx, make([]client.Message, 1), client.Message{}))
		part := next()
		s.send(client.Message{})
		other := next()
		disk.SetSpace(7<<20, 1<<40)
		testenv.Sleep(time.Second)
		require.NoError(s, part.Ack(ctx))
		testenv.Sleep(100 * time.Millisecond)
		disk.SetSpace(9<<20, 1<<40)
		require.NoError(s, other.NackIn(ctx, 10*time.Millisecond, "causes a step"))
		testenv.Sleep(200 * time.Millisecond)
		require.EqualValues(s, 3, s.counts().Accepted)
		testenv.Sleep(2 * time.Second)
		require.EqualValues(s, 4, s.counts().Accepted)
	})
}

// onSmallDisk runs a standalone broker. free sets what its disk reports.
func onSmallDisk(t *testing.T, test func(s *site, free func(bytes uint64))) {
	disk := vfs.NewMem()
	onStandalone(t, func(o *broker.Options) { o.FS = disk }, func(s *site) {
		test(s, func(bytes uint64) {
			disk.SetSpace(bytes, 1<<40)
			testenv.Sleep(2 * time.Second)
		})
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestLeasesStopBeforeTheReserveIsUsedUp(t *testing.T) {
	onSmallDisk(t, func(s *site, free func(uint64)) {
		q := s.queue(client.Prefetch(1))
		for range 10 {
			s.send(client.Message{})
		}
		proceed := make(chan struct{})
		started := startWorkers(s.T, q, 1, func(context.Context, *client.Delivery) error {
			<-proceed
			return nil
		})
		testenv.Sleep(time.Second)
		free(1 << 20)
		leased := s.counts().Leased
		close(proceed)
		testenv.Sleep(afterMaintenance)
		require.Equal(s, protocol.QueueCounts{Accepted: 10, Acked: leased, Ready: 10 - leased}, s.counts())
		var diagnosis activity.Queue
		require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpSubscriptionActivity, "t", &protocol.SubscriptionName{Name: "q"}, &diagnosis))
		require.Contains(s, diagnosis.Diagnosis, "NO_SPACE")
		free(3 << 20)
		testenv.Sleep(time.Minute)
		require.EqualValues(s, 10, started.Load())
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestCallbacksAndDueMessagesWaitForSpaceWithoutStoppingRetries(t *testing.T) {
	onSmallDisk(t, func(s *site, free func(uint64)) {
		ctx, q := s.Context(), s.queue()
		next, stop := s.consume(q)
		defer stop()
		s.send(client.Message{})
		require.NoError(s, next().Batch(ctx, make([]client.Message, 1), client.Message{}))
		part := next()
		s.send(client.Message{})
		retried := next()
		cancelled := s.send(client.Message{})
		require.NoError(s, next().Batch(ctx, make([]client.Message, 1), client.Message{}))
		next()
		s.send(client.Message{Delay: 3 * time.Second})
		free(7 << 20)
		require.NoError(s, part.Ack(ctx))
		_, err := q.Cancel(ctx, cancelled.Job())
		require.NoError(s, err)
		require.NoError(s, retried.NackIn(ctx, 5*time.Second, "later"))
		require.NoError(s, next().Ack(ctx))
		require.EqualValues(s, 5, s.counts().Accepted)
		free(9 << 20)
		require.EqualValues(s, 7, s.counts().Accepted)
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestDelayedSuccessorsAreRefusedOnlyWhileDelaysOverdrawTheBudget(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		s.endInEveryWay(func() {
			for _, n := range s.Nodes {
				n.Broker.Reconfigure(broker.Live{StateBytes: 1})
			}
		})
		next, stop := s.consume(s.queue())
		defer stop()
		s.send(client.Message{})
		s.send(client.Message{})
		first, second := next(), next()
		delayed := client.Message{Topic: "t", Delay: 5 * time.Second}
		require.ErrorIs(s, s.producer.SendAtomic(s.Context(), delayed), protocol.Quota)
		require.NoError(s, first.Then(s.Context(), slices.Repeat([]client.Message{delayed}, 1500)...))
		require.ErrorIs(s, second.Then(s.Context(), delayed), protocol.Quota)
		testenv.Sleep(6 * time.Second)
		require.NoError(s, second.Then(s.Context(), delayed))
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestJobsDieAndTopicsAreDeletedAtTheLimitsOfTopicsAndPartitions(t *testing.T) {
	for setting, limit := range map[string]func(*broker.Options){
		"limits.topics":     func(o *broker.Options) { o.Topics = 2 },
		"limits.partitions": func(o *broker.Options) { o.Partitions = 2 },
	} {
		test := func(s *site) {
			s.endInEveryWay(func() {
				_, err := s.cl.EnsureTopic(s.Context(), "new")
				require.Equal(s, setting, protocol.AsError(err).Setting)
			})
			require.NoError(s, s.cl.DeleteTopic(s.Context(), "other"))
			require.NoError(s, s.cl.DeleteTopic(s.Context(), "t.dlq"))
			_, err := s.cl.EnsureTopic(s.Context(), "new")
			require.NoError(s, err)
		}
		t.Run(setting, func(t *testing.T) {
			onStandalone(t, limit, test)
			onClusterWith(t, clustertest.Options{Broker: limit}, nil, test)
		})
	}
}
