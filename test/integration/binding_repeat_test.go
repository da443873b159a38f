package integration

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// lateNetwork keeps the first request of an opcode, and ends its connection for the client alone.
type lateNetwork struct {
	dial   func(ctx context.Context, network, addr string) (net.Conn, error)
	op     protocol.Opcode
	onKeep func() // may be nil

	taken   atomic.Bool
	kept    []byte
	keptFor net.Conn
}

type lateConn struct {
	net.Conn
	network *lateNetwork
	cut     atomic.Bool
}

func (n *lateNetwork) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	nc, err := n.dial(ctx, network, addr)
	return &lateConn{Conn: nc, network: n}, err
}

func (c *lateConn) Write(b []byte) (int, error) {
	n := c.network
	if h := protocol.HeaderOf(b); h.Magic() != protocol.MagicRequest || h.Opcode() != n.op || n.taken.Swap(true) {
		return c.Conn.Write(b)
	}
	n.kept, n.keptFor = slices.Clone(b), c.Conn
	if n.onKeep != nil {
		n.onKeep()
	}
	c.cut.Store(true)
	return len(b), c.SetReadDeadline(time.Now())
}

func (c *lateConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.cut.Load() {
		return 0, net.ErrClosed
	}
	return n, err
}

func (c *lateConn) Close() error {
	if c.cut.Load() {
		return nil
	}
	return c.Conn.Close()
}

// deliver sends the request that was kept, on its connection.
func (n *lateNetwork) deliver(t *testing.T) {
	must(n.keptFor.Write(n.kept))
	t.Cleanup(func() { _ = n.keptFor.Close() }) // the broker may have closed it
}

// repeatedChange is a change that a client repeats, a newer one that undoes it, and a test for its effect.
type repeatedChange struct {
	op      protocol.Opcode
	change  func(context.Context, *client.Client) error
	undo    func(context.Context, *client.Client) error
	inForce func(context.Context, *client.Client) bool
}

func second[T any](_ T, err error) error { return err }

func alterRetention(ms uint64) func(context.Context, *client.Client) error {
	return func(ctx context.Context, c *client.Client) error {
		return second(c.AlterTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: ms}}))
	}
}

func topicExists(ctx context.Context, c *client.Client) bool {
	return second(c.DescribeTopic(ctx, "new")) == nil
}

func deleteTopic(ctx context.Context, c *client.Client) error { return c.DeleteTopic(ctx, "new") }

var someRule = access.Rule{Subject: access.SubjectEveryone, Pattern: "t", Rights: access.RightsOf(protocol.RightRead)}

var repeatedChanges = map[string]repeatedChange{
	"setting": {protocol.OpTopicAlter, alterRetention(3_600_000), alterRetention(7_200_000),
		func(ctx context.Context, c *client.Client) bool {
			ms, _ := must(c.DescribeTopic(ctx, "t")).Settings.Get(protocol.SettingRetention)
			return ms == 3_600_000
		}},
	"topic": {protocol.OpTopicCreate,
		func(ctx context.Context, c *client.Client) error { return second(c.CreateTopic(ctx, "new", nil, true)) },
		deleteTopic, topicExists},
	"queue and its topic": {protocol.OpSubscriptionCreate,
		func(ctx context.Context, c *client.Client) error {
			return second(c.CreateSubscription(ctx, "new", protocol.SubscriptionSpec{Name: "q"}, true))
		},
		deleteTopic, topicExists},
	"pause": {protocol.OpSubscriptionPause,
		func(ctx context.Context, c *client.Client) error { return c.PauseSubscription(ctx, "t", "q") },
		func(ctx context.Context, c *client.Client) error { return c.ResumeSubscription(ctx, "t", "q") },
		func(ctx context.Context, c *client.Client) bool {
			return must(c.DescribeSubscription(ctx, "t", "q")).Spec.Settings.Paused()
		}},
	"schema": {protocol.OpSchemaPut,
		func(ctx context.Context, c *client.Client) error {
			_, _, err := c.SetSchema(ctx, "t", []byte(`{"type":"string"}`), client.SchemaWarn)
			return err
		},
		func(ctx context.Context, c *client.Client) error { return c.DeleteSchema(ctx, "t") },
		func(ctx context.Context, c *client.Client) bool { return second(c.DescribeSchema(ctx, "t", 0)) == nil }},
	"schedule": {protocol.OpCronPut,
		func(ctx context.Context, c *client.Client) error {
			return second(c.PutCron(ctx, client.Cron{Topic: "t", Name: "new", Expression: "0 0 1 6 *", Value: []byte("1")}))
		},
		func(ctx context.Context, c *client.Client) error { return c.DeleteCron(ctx, "t", "new") },
		func(ctx context.Context, c *client.Client) bool {
			return second(c.DescribeCron(ctx, "t", "new", 1)) == nil
		}},
	"rule": {protocol.OpRuleChange,
		func(ctx context.Context, c *client.Client) error { return c.PutRule(ctx, someRule) },
		func(ctx context.Context, c *client.Client) error { return c.DeleteRule(ctx, someRule) },
		func(ctx context.Context, c *client.Client) bool {
			for range c.Rules(ctx) {
				return true
			}
			return false
		}},
}

var root = client.User("root", "secret")

// startSecuredScene starts a standalone broker or three nodes, with the scene's topic.
func startSecuredScene(t *testing.T, o clustertest.Options) (*clustertest.Cluster, *bindingScene) {
	secured := clustertest.WithAuth(t)
	o.Server, o.Prepare = secured.Server, secured.Prepare
	var c *clustertest.Cluster
	if o.Standalone {
		c = clustertest.New(t, o)
		o.Prepare(c.NewNode().Disk)
		c.Nodes[0].Start()
	} else {
		c = clustertest.Start(t, o)
	}
	s := &bindingScene{T: t, admin: c.Nodes[0].Client(root, client.Routing(false))}
	s.createTopic()
	return c, s
}

// repeatAndUndo makes the change through the late network, so that the client repeats it, and then undoes it.
func (r repeatedChange) repeatAndUndo(s *bindingScene, addr string, late *lateNetwork) {
	c := must(client.Open(s.Context(), addr, root, client.Dialer(late.Dial)))
	defer c.Close()
	require.NoError(s, r.change(s.Context(), c))
	require.NotNil(s, late.kept)
	require.True(s, r.inForce(s.Context(), s.admin))
	require.NoError(s, r.undo(s.Context(), s.admin))
}

func TestLateFirstAttemptUndoesNoNewerChange(t *testing.T) {
	for _, standalone := range []bool{true, false} {
		t.Run(fmt.Sprint("standalone=", standalone), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c, s := startSecuredScene(t, clustertest.Options{Standalone: standalone})
				for name, r := range repeatedChanges {
					// In a cluster, the attempts reach different nodes, and the partition then gets a third leader.
					to := c.Nodes[len(c.Nodes)-1].Addr
					late := &lateNetwork{op: r.op, onKeep: func() { to = c.Nodes[0].Addr }}
					late.dial = func(ctx context.Context, network, _ string) (net.Conn, error) { return c.Dial(ctx, network, to) }
					r.repeatAndUndo(s, to, late)
					if !standalone && r.op == protocol.OpCronPut {
						c.Transfer("t", 0, c.Others(c.Leader("t", 0))[0])
					}
					late.deliver(t)
					testenv.Sleep(time.Second)
					require.False(t, r.inForce(t.Context(), s.admin), name)
				}
			})
		})
	}
}

// Only the metadata leader can refuse an attempt that its node admitted before the repeat.
func TestAttemptThatWaitsInACutOffNodeUndoesNoNewerChange(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		patient := func(_ *clustertest.Node, o *cluster.Options) { o.ElectionTimeout = 4 * time.Second }
		c, s := startSecuredScene(t, clustertest.Options{Cluster: patient})
		leader := c.Leader("", 0)
		cutOff := c.Others(leader)[0]
		s.admin = leader.Client(root, client.Routing(false))
		for name, r := range repeatedChanges {
			if r.op == protocol.OpCronPut { // it does not go through the metadata
				continue
			}
			c.Transfer("t", 0, leader)
			c.Transfer("t", 1, leader)
			to := cutOff.Addr
			late := &lateNetwork{op: r.op}
			late.dial = func(ctx context.Context, network, _ string) (net.Conn, error) { return c.Dial(ctx, network, to) }
			late.onKeep = func() {
				to = leader.Addr
				c.Cut(cutOff, leader) // it still hears the leader, and so knows of the repeat only after it has begun
				late.deliver(t)
				time.Sleep(time.Millisecond)
			}
			r.repeatAndUndo(s, to, late)
			c.Heal()
			testenv.Sleep(5 * time.Second)
			require.False(t, r.inForce(t.Context(), s.admin), name)
		}
	})
}

func TestLateFirstAttemptOfAGatewayUndoesNoNewerChange(t *testing.T) {
	inEachLayout(t, func(s *bindingScene) {
		s.createTopic()
		r := repeatedChanges["setting"]
		late := &lateNetwork{dial: s.dial, op: r.op}
		sessions := native.NewSessions[string](native.Options{Client: "gateway", Handles: 10, Subscriptions: 10})
		defer sessions.Close()
		session := sessions.Enter("", func() native.Dial {
			return func(ctx context.Context) (net.Conn, error) { return late.Dial(ctx, "tcp", s.addr) }
		})
		defer session.Leave()
		must(session.Ask(s.Context(), r.op, 0, "t", &lowerRetention))
		require.True(s, r.inForce(s.Context(), s.admin))
		require.NoError(s, r.undo(s.Context(), s.admin))
		late.deliver(s.T)
		testenv.Sleep(time.Second)
		require.False(s, r.inForce(s.Context(), s.admin))
	})
}

func TestRepeatWaitsForAnEarlierAttemptThatIsRunning(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var g binding.Gate
		leaveFirst := must(g.Enter(t.Context(), binding.Attempt{Request: 7}))
		must(g.Enter(t.Context(), binding.Attempt{Request: 8, Number: 1}))() // another request does not wait
		var entered atomic.Bool
		go func() {
			defer must(g.Enter(t.Context(), binding.Attempt{Request: 7, Number: 1}))()
			entered.Store(true)
		}()
		synctest.Wait()
		require.False(t, entered.Load())
		leaveFirst()
		synctest.Wait()
		require.True(t, entered.Load())
	})
}

func TestOnlyTheNewestRepeatsAreRemembered(t *testing.T) {
	var r binding.Repeats
	for request := range uint64(binding.MaxRepeated + 1) {
		r.Add(binding.Attempt{Request: request + 1, Number: 2})
	}
	r.Add(binding.Attempt{Request: 2, Number: 1})
	require.Len(t, r, binding.MaxRepeated)
	require.False(t, r.Supersedes(binding.Attempt{Request: 1}))
	require.True(t, r.Supersedes(binding.Attempt{Request: 2, Number: 1}))
	require.False(t, r.Supersedes(binding.Attempt{Request: 2, Number: 2}))
}

func TestUserWithoutRightsRecordsNoRepeat(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, s := startSecuredScene(t, clustertest.Options{})
		must(s.admin.PutUser(t.Context(), "guest", access.UserChange{New: true, Password: new("a long password")}))
		guest := c.Nodes[0].Client(client.User("guest", "a long password"))
		commit := func() uint64 {
			testenv.Sleep(time.Second)
			return must(adminwire.AskStatus(t.Context(), raw.Of(s.admin), "")).Metadata.Commit
		}
		before := commit()
		must(binding.Continue(t.Context(), raw.Of(guest), binding.Attempt{Request: 7, Number: 1}))
		require.Equal(t, before, commit())
		must(binding.Continue(t.Context(), raw.Of(s.admin), binding.Attempt{Request: 7, Number: 1}))
		require.Equal(t, before+1, commit())
	})
}

func TestChangesOfJobsThatAreNeverRepeatedAreNotNumbered(t *testing.T) {
	for _, op := range []protocol.Opcode{protocol.OpMessageCancel, protocol.OpMessageRetry, protocol.OpScheduleMove} {
		require.False(t, binding.Numbered(op, 0, nil), "%v", op)
	}
	require.True(t, binding.Numbered(protocol.OpCronPut, 0, nil))
}
