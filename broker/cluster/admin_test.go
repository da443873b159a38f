package cluster_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

var asRoot = client.User("root", "secret")

func newUser(roles access.Roles) access.UserChange {
	return access.UserChange{New: true, Roles: &roles}
}

// tokenUser creates a user and returns its login.
func tokenUser(t *testing.T, admin *client.Client, name string) client.Option {
	_, err := admin.PutUser(t.Context(), name, newUser(0))
	require.NoError(t, err)
	token, _, err := admin.NewToken(t.Context(), name, time.Time{})
	require.NoError(t, err)
	return client.Token(token)
}

func TestUsersAndRulesAreReplicated(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		var admins []*client.Client
		for _, n := range c.Nodes {
			admins = append(admins, n.Client(asRoot))
		}
		var changes sync.WaitGroup
		errs := make([]error, len(admins))
		for i, admin := range admins { // at the same time, so that compare-and-set has to repeat
			changes.Go(func() { _, errs[i] = admin.PutUser(t.Context(), fmt.Sprint("user", i), newUser(0)) })
		}
		changes.Wait()
		require.NoError(t, errors.Join(errs...))

		create(t, admins[0], "orders", 1)
		ann := tokenUser(t, admins[0], "ann")
		rule := access.Rule{Name: "ann", Resource: access.ResourceTopic, Pattern: "orders", Rights: access.AllRights}
		require.NoError(t, admins[1].PutRule(t.Context(), rule))
		absent := c.Nodes[2]
		_, err := absent.Client(ann).DescribeTopic(t.Context(), "orders")
		require.NoError(t, err)

		absent.Kill()
		require.NoError(t, admins[0].DeleteRule(t.Context(), rule))
		absent.Start()
		c.NewNode().Start()
		c.Settle()
		for _, n := range c.Nodes {
			_, err = n.Client(ann).DescribeTopic(t.Context(), "orders")
			require.ErrorIs(t, err, protocol.Denied)
			var names []string
			for u, err := range n.Client(asRoot).Users(t.Context()) {
				require.NoError(t, err)
				names = append(names, u.Name)
			}
			require.Equal(t, []string{"ann", "root", "user0", "user1", "user2"}, names)
		}
	}, clustertest.WithAuth(t))
}

// addOffline adds a user in the directory of a stopped node.
func addOffline(t *testing.T, n *clustertest.Node, name string) {
	g, err := guard.Open(n.Disk, func() int64 { return 1 }, nil)
	require.NoError(t, err)
	cluster.EditOffline(n.Disk, g)
	put, err := new(newUser(0)).Request(nil)
	require.NoError(t, err)
	require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) {
		next, _, err := table.PutUser(name, &put, 1)
		return next, err
	}))
}

func TestOfflineEditIsAdoptedUnlessTheTableChangedMeanwhile(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		c.Nodes[0].Stop()
		addOffline(t, c.Nodes[0], "first")
		c.Nodes[0].Start()
		c.Settle()

		c.Nodes[1].Stop()
		addOffline(t, c.Nodes[1], "stale")
		_, err := c.Nodes[0].Client(asRoot).PutUser(t.Context(), "online", newUser(0))
		require.NoError(t, err)
		c.Nodes[1].Start()
		c.Settle()
		for _, n := range c.Nodes {
			var names []string
			for u, err := range n.Client(asRoot).Users(t.Context()) {
				require.NoError(t, err)
				names = append(names, u.Name)
			}
			require.Equal(t, []string{"first", "online", "root"}, names, "on node %d", n.Index)
		}
	}, clustertest.WithAuth(t))
}

func TestStatusNamesOnlyTopicsThatTheUserMayDescribe(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin := c.Nodes[0].Client(asRoot)
		create(t, admin, "open", 1)
		create(t, admin, "secret", 1)
		login := tokenUser(t, admin, "ann")
		const describe = 1 << protocol.RightDescribe
		require.NoError(t, admin.PutRule(t.Context(), access.Rule{Name: "ann", Resource: access.ResourceTopic, Pattern: "open", Rights: describe}))
		require.NoError(t, admin.PutRule(t.Context(), access.Rule{Name: "ann", Resource: access.ResourceCluster, Rights: describe}))
		c.Nodes[2].Kill()
		c.Settle()

		ann := c.Nodes[0].Client(login)
		s, err := adminwire.AskStatus(t.Context(), raw.Of(ann), "")
		require.NoError(t, err)
		require.Equal(t, 2, s.UnderReplicated)
		require.Len(t, s.Partitions, 1)
		require.Equal(t, "open", s.Partitions[0].Topic)
		_, err = adminwire.AskStatus(t.Context(), raw.Of(ann), "secret")
		require.ErrorIs(t, err, protocol.Denied)
	}, clustertest.WithAuth(t))
}

func TestStatusOfALargeTopicComesInPages(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		name, cl := strings.Repeat("n", 200), c.Client()
		create(t, cl, name, 250, setting(protocol.SettingReplicas, 1))
		c.Settle()
		require.True(t, c.Nodes[0].Status(name).More)
		s, err := adminwire.AskStatus(t.Context(), raw.Of(cl), name)
		require.NoError(t, err)
		require.Len(t, s.Partitions, 250)
		for i, p := range s.Partitions {
			require.EqualValues(t, i, p.Partition)
		}
	})
}

func TestTransferRefusals(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Nodes[0].Client()
		create(t, cl, "orders", 1)
		create(t, cl, "single", 1, setting(protocol.SettingReplicas, 1))
		other := c.Others(c.Leader("single", 0))[0]
		c.Nodes[2].Kill()
		c.Settle()
		for want, m := range map[string]struct {
			topic string
			adminwire.Transfer
		}{
			"UNKNOWN_TOPIC":         {"missing", adminwire.Transfer{To: other.Addr}},
			"UNKNOWN_PARTITION":     {"orders", adminwire.Transfer{Partition: 1, To: other.Addr}},
			"names 0 nodes":         {"orders", adminwire.Transfer{To: "elsewhere:1"}},
			"is down":               {"orders", adminwire.Transfer{To: c.Nodes[2].Peer}},
			"has no voting replica": {"single", adminwire.Transfer{To: other.Addr}},
		} {
			require.ErrorContains(t, raw.Of(cl).Ask(t.Context(), protocol.OpClusterTransfer, m.topic,
				&m.Transfer, nil), want)
		}
	})
}

func TestClientsAreRefusedEveryOpcodeOfNodes(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Client()
		for op := protocol.Opcode(0xC4); op <= 0xFF; op++ {
			require.ErrorIs(t, raw.Of(cl).Ask(t.Context(), op, "", nil, nil), protocol.Unsupported, op)
		}
	})
}

func TestEveryClusterMetricHasItsNumber(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 3)
		c.Settle()
		c.Nodes[2].Kill()
		c.Settle()
		total := map[string]uint64{}
		for _, n := range c.Others(nil) {
			for _, s := range n.Server.Stats() {
				total[s.Name] += s.Value
			}
		}
		for _, f := range metrics.Families() {
			if strings.HasPrefix(f.Name, "millrace_cluster_") {
				require.Contains(t, total, f.Stat)
			}
		}
		for name, want := range map[string]uint64{"cluster_nodes_down": 2, "cluster_replicas": 6, "cluster_leaders": 3, "cluster_metadata_is_leader": 1,
			"cluster_partitions_under_replicated": 3, "cluster_partitions_without_quorum": 0, "problems": 2} {
			require.Equal(t, want, total[name], name)
		}
	})
}

func TestMemberThatLostItsIdentityDoesNotStart(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		n := c.Nodes[1]
		n.Stop()
		require.NoError(t, errors.Join(n.Disk.Remove("NODE"), n.Disk.Remove("NODE.prev")))
		require.ErrorIs(t, n.TryStart(), nodefile.ErrMember)
	})
}

func TestChangeThatFailsOnOneNodeIsRetried(t *testing.T) {
	var full atomic.Bool
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		full.Store(true)
		publish(t, c.Nodes[0].Client(), "orders", 0, 3)
		testenv.Sleep(3 * time.Second)
		require.Contains(t, fmt.Sprint(c.Nodes[2].Member.Problems()), "cannot carry out a change")
		full.Store(false)
		requireOnEveryNode(t, c, "orders", numbers(0, 3))
		require.Empty(t, c.Nodes[2].Member.Problems())
	}, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
		if full.Load() && n.Index == 2 && op.Kind == vfs.OpMkdirAll {
			return syscall.ENOSPC
		}
		return nil
	}})
}

func TestNodeWhoseDiskRefusesChangesKnowsWhichTopicsExist(t *testing.T) {
	var failing atomic.Bool
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		healthy, affected := c.Nodes[0].Client(), c.Nodes[2].Client()
		create(t, healthy, "old", 1)
		c.Settle()
		failing.Store(true)

		create(t, healthy, "orders", 1)
		_, err := affected.DescribeTopic(t.Context(), "orders")
		require.NoError(t, err)
		publish(t, affected, "orders", 0, 3)

		require.NoError(t, healthy.DeleteTopic(t.Context(), "old"))
		require.NoError(t, c.Nodes[2].Member.Sync(t.Context()))
		var names []string
		for _, topic := range c.Nodes[2].Broker.Topics() {
			names = append(names, topic.Name())
		}
		require.Equal(t, []string{"orders"}, names)
		require.Contains(t, fmt.Sprint(c.Nodes[2].Member.Problems()), "cannot carry out a change")

		failing.Store(false)
		requireOnEveryNode(t, c, "orders", numbers(0, 3))
		dirs, err := c.Nodes[2].Disk.ReadDir("topics")
		require.NoError(t, err)
		require.Len(t, dirs, 1)
	}, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
		changesDirectory := op.Kind == vfs.OpMkdirAll || op.Kind == vfs.OpRemoveAll || op.Kind == vfs.OpRename
		if failing.Load() && n.Index == 2 && changesDirectory && strings.HasPrefix(op.Name, "topics/") {
			return syscall.EIO
		}
		return nil
	}})
}

func TestNodeThatMissedJoinsFollowsALeaderItHasNeverSeen(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		absent := c.Nodes[0]
		absent.Kill()
		c.NewNode().Start()
		c.NewNode().Start()
		c.Settle()
		c.Transfer("", 0, c.Nodes[4])
		absent.Start()
		c.Settle()
		require.Len(t, absent.Member.Nodes(), 5)
	})
}

func TestJoinsAddReplicasToMoreGroupsThanRunAtATime(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 20)
		c.NewNode().Start()
		c.NewNode().Start()
		c.Settle()
		for _, n := range c.Nodes[2].Status("").Nodes {
			require.Equal(t, 20, n.Replicas)
		}
	}, clustertest.Options{Nodes: 1})
}

func TestChangeOfAQueueThatIsDeletedBeforeTheReplyIsNotRefused(t *testing.T) {
	for name, flags := range map[string]uint16{"create": 0, "create if missing": protocol.SubscriptionIfMissing, "alter": protocol.SubscriptionAlter} {
		t.Run(name, func(t *testing.T) {
			disks := syncStalls()
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				slow, other := c.Nodes[0], c.Nodes[1]
				createLedBy(t, c, slow)
				c.Transfer("", 0, other)
				spec := protocol.SubscriptionSpec{Name: "q"}
				if flags == protocol.SubscriptionAlter {
					_, err := other.Broker.CreateSubscription(t.Context(), "t", &spec, 0)
					require.NoError(t, err)
					spec.DeadLetter = "letters"
				}

				heal := disks.begin(t, slow) // both requests wait for the partitions' leader
				changed, deleted := make(chan error, 1), make(chan error, 1)
				go func() {
					_, err := other.Broker.CreateSubscription(t.Context(), "t", &spec, flags)
					changed <- err
				}()
				testenv.Sleep(100 * time.Millisecond)
				go func() { deleted <- other.Broker.DeleteSubscription(t.Context(), "t", "q") }()
				testenv.Sleep(100 * time.Millisecond)
				heal()
				require.NoError(t, <-deleted)
				require.ErrorIs(t, <-changed, protocol.UnknownOutcome)
			}, clustertest.Options{Fault: disks.fault})
		})
	}
}
