package integration

import (
	"context"
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func (s *site) alter(id protocol.SettingID, value uint64) {
	_, err := s.cl.AlterTopic(s.Context(), "t", protocol.TopicSettings{{ID: id, Value: value}})
	require.NoError(s, err)
}

func (s *site) compactNow() {
	items, err := s.cl.CompactTopic(s.Context(), "t", 0)
	require.NoError(s, err)
	_, err = s.cl.AwaitCompaction(s.Context(), "t", items, nil)
	require.NoError(s, err)
}

// requireEqualSizes lets the replicas of partition 0 converge, and returns their size.
func (s *site) requireEqualSizes() int64 {
	s.Helper()
	testenv.Sleep(2 * time.Minute)
	var sizes []int64
	for _, n := range s.Nodes {
		s.Transfer("t", 0, n) // only a leader can be asked
		size, _ := s.servedPartition().Log().Size()
		sizes = append(sizes, size)
	}
	require.InDelta(s, sizes[0], sizes[1], 1000, "each election adds a record")
	require.InDelta(s, sizes[0], sizes[2], 1000)
	return sizes[0]
}

// loseCheckpoints restarts a standalone node without the checkpoints of partition 0.
func (s *site) loseCheckpoints() {
	node, dir := s.Nodes[0], s.servedPartition().Log().Dir()
	node.Stop()
	files, err := node.Disk.ReadDir(dir)
	require.NoError(s, err)
	for _, f := range files {
		if strings.HasSuffix(f.Name, ".state") {
			require.NoError(s, node.Disk.Remove(path.Join(dir, f.Name)))
		}
	}
	node.Start()
}

func TestPrunedTransactionsKeepTheirOutcomesWithoutCheckpoints(t *testing.T) {
	withLimitedTopic(t, 1, readersLimit, func(s *site, _ *client.Client) {
		p, err := s.cl.NewTransactionalProducer(s.Context(), "x")
		require.NoError(s, err)
		var want []string
		transact := func(value string, during func()) {
			tx, err := p.Begin(s.Context())
			require.NoError(s, err)
			_, err = tx.Send(s.Context(), client.Message{Topic: "t", Value: []byte(value)})
			require.NoError(s, err)
			during()
			if value == "aborted" {
				require.NoError(s, tx.Abort(s.Context()))
				return
			}
			require.NoError(s, tx.Commit(s.Context()))
			want = append(want, value)
		}
		s.publishPadded(1, 400_000) // retention removes it, so the log no longer begins at its first record
		for _, value := range []string{"first", "aborted", "second"} {
			transact(value, func() {})
		}
		s.send(client.Message{Value: []byte(strings.Repeat(".", readersLimit/4*3))})
		want = append(want, "")
		s.floodWithMetadata()
		require.NotZero(s, s.servedPartition().Log().RemovedFrom(0).Last)
		require.NotZero(s, s.servedPartition().Log().Start())
		require.NoError(s, p.Close(s.Context()))

		s.loseCheckpoints()
		require.Equal(s, want, s.values("t"))
	})
}

func TestThinnedTransactionsKeepTheirOutcomesWithoutCheckpoints(t *testing.T) {
	withLimitedTopic(t, 1, readersLimit, func(s *site, _ *client.Client) {
		const settled = 8
		s.publishPadded(1, 0)
		_, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.End, false) // the log no longer begins at its first record
		require.NoError(s, err)
		spec := protocol.SubscriptionSpec{Name: "q", From: protocol.Start, Settings: []protocol.Setting{{ID: protocol.SettingRetain, Value: 1}}}
		_, err = s.cl.CreateSubscription(s.Context(), "t", spec, true)
		require.NoError(s, err)
		s.publishPadded(settled, 0)
		s.returnResults(s.queueOf(s.cl, "q"), settled, 10)
		p, err := s.cl.NewTransactionalProducer(s.Context(), "x")
		require.NoError(s, err)
		tx, err := p.Begin(s.Context())
		require.NoError(s, err)
		_, err = tx.Send(s.Context(), client.Message{Topic: "t", Value: []byte("unsettled")})
		require.NoError(s, err)
		require.NoError(s, tx.Commit(s.Context()))
		require.NoError(s, p.Close(s.Context()))
		s.alter(protocol.SettingRetention, 60_000)
		testenv.Sleep(3 * time.Minute)
		require.EqualValues(s, 1, s.servedPartition().Log().Start(), "the first message is thinned, and its segment stays")
		require.Equal(s, []string{"unsettled"}, s.storedValues())

		s.loseCheckpoints()
		require.Equal(s, []string{"unsettled"}, s.storedValues())
	})
}

func TestAGapThatPruningLeavesInATransactionIsNoLoss(t *testing.T) {
	withLimitedTopic(t, 1, readersLimit, func(s *site, _ *client.Client) {
		want := s.publishPadded(20, 0)
		p, err := s.cl.NewTransactionalProducer(s.Context(), "x")
		require.NoError(s, err)
		tx, err := p.Begin(s.Context())
		require.NoError(s, err)
		_, err = tx.Send(s.Context(), client.Message{Topic: "t", Value: []byte("committed")})
		require.NoError(s, err)
		s.returnResults(s.queueOf(s.cl, "q"), 19, 30_000)
		require.NoError(s, tx.Commit(s.Context()))
		require.NoError(s, p.Close(s.Context()))
		testenv.Sleep(time.Minute)
		require.NotZero(s, s.servedPartition().Log().RemovedFrom(0).Last)

		s.loseCheckpoints()
		require.Equal(s, append(want, "committed"), s.values("t"))
	})
}

func TestARewriteNeverEndsARunningFlow(t *testing.T) {
	rewrites := map[string]func(s *site, q *client.Queue){
		"pruning": func(s *site, q *client.Queue) {
			s.publishPadded(20, 0)
			s.returnResults(q, 20, 30_000)
			testenv.Sleep(time.Minute)
		},
		"compaction": func(s *site, _ *client.Queue) {
			s.alter(protocol.SettingCleanup, uint64(protocol.CleanupCompact))
			s.alter(protocol.SettingDeleteRetention, 1000)
			for range 2 {
				s.compactNow()
				testenv.Sleep(time.Minute)
			}
		},
	}
	for name, rewrite := range rewrites {
		for _, retains := range []bool{true, false} {
			t.Run(fmt.Sprint(name, " retain=", retains), func(t *testing.T) {
				withLimitedTopic(t, 3, readersLimit, func(s *site, _ *client.Client) {
					var options []client.QueueOption
					if !retains {
						options = append(options, client.NoRetain())
					}
					q := s.queueOf(s.cl, "q", options...)
					first := s.send(step("welcome")).Job()
					s.settleEach(q, 1, func(d *client.Delivery) error { return d.Then(context.Background(), stepIn("", "reminder", time.Hour)) })
					rewrite(s, q)
					require.NotZero(s, s.servedPartition().Log().RemovedFrom(0).Last)
					s.failOver()

					status, err := q.Status(s.Context(), first.Follow())
					if !retains {
						require.ErrorIs(s, err, protocol.UnknownJob)
						return
					}
					require.NoError(s, err)
					require.Equal(s, protocol.StateDelayed, status.State)
				})
			})
		}
	}
}

func TestAFormerLeaderThatHadCompactedFollowsAPruning(t *testing.T) {
	withLimitedTopic(t, 3, readersLimit, func(s *site, _ *client.Client) {
		s.alter(protocol.SettingCleanup, uint64(protocol.CleanupCompact))
		for _, key := range []string{"a", "b", "c"} { // nothing is replaced, so the followers have nothing to copy
			s.send(client.Message{Key: []byte(key), Value: []byte(key)})
		}
		s.compactNow()
		s.alter(protocol.SettingCleanup, uint64(protocol.CleanupDelete))
		s.Transfer("t", 0, s.Others(s.Leader("t", 0))[0])

		s.publishPadded(30, 0)
		s.returnResults(s.queueOf(s.cl, "q"), 33, 30_000)
		testenv.Sleep(2 * time.Minute)
		for _, n := range s.Nodes {
			require.Less(s, used(n.Disk, "topics"), int64(3*readersLimit))
		}
		require.Less(s, s.requireEqualSizes(), int64(readersLimit))
	})
}

// onSmallDisks runs test on three nodes whose disks can be filled.
func onSmallDisks(t *testing.T, topic []client.TopicOption, test func(s *site, fill func(*clustertest.Node))) {
	const reserve = 1 << 20
	var volumes [3]volume
	o := clustertest.Options{Broker: func(o *broker.Options) { o.ReserveBytes, o.JournalBytes = reserve, -1 },
		Fault: func(n *clustertest.Node, op vfs.Op) error { return volumes[n.Index].decide(n.Disk, op) }}
	onClusterWith(t, o, topic, func(s *site) {
		test(s, func(n *clustertest.Node) {
			testenv.Sleep(time.Minute) // an idle log releases its preallocated space
			volumes[n.Index].capacity.Store(used(n.Disk, ".") + reserve - 1000)
			s.Await("a full disk", func() bool { return n.Broker.Health().DiskFull })
		})
	})
}

// Guarantee: space can be freed on a full disk.
func TestEachRemedyFreesThreeFullDisksOfWhatWasAskedFor(t *testing.T) {
	const messages, size = 200, 30_000
	remedies := map[string]func(s *site){
		"retention_bytes": func(s *site) { s.alter(protocol.SettingRetentionBytes, messages/2*(size+150)) },
		"trim": func(s *site) {
			_, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.At(messages/2), false)
			require.NoError(s, err)
		},
		"cleanup": func(s *site) { s.alter(protocol.SettingCleanup, uint64(protocol.CleanupCompact)) },
	}
	for name, remedy := range remedies {
		for _, lags := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " lagging follower=", lags), func(t *testing.T) {
				onSmallDisks(t, nil, func(s *site, fill func(*clustertest.Node)) {
					s.Settle()
					var want []string
					for i := range messages {
						if lags && i == messages*9/10 {
							fill(s.Others(s.Leader("t", 0))[0])
						}
						want = append(want, fmt.Sprint(i))
						s.send(client.Message{Key: fmt.Append(nil, i%(messages/2)), Value: []byte(want[i] + strings.Repeat(".", size))})
					}
					if !lags {
						for _, n := range s.Nodes {
							fill(n)
						}
					}

					remedy(s)
					for _, n := range s.Nodes {
						s.Await("free space", func() bool { return !n.Broker.Health().DiskFull })
					}
					testenv.Sleep(time.Minute)
					s.Settle()
					s.onEveryNode(func(*clustertest.Node) { require.Equal(s, want[messages/2:], s.values("t")) })
					require.InDelta(s, messages/2*size, s.requireEqualSizes(), 2*size)
					s.send(client.Message{Value: []byte("accepted")})
				})
			})
		}
	}
}
