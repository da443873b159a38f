package integration

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// withRoot stores the admin root on a disk, and returns the guard and root's credential.
func withRoot(t *testing.T, disk vfs.FS) (*guard.Guard, client.Option) {
	g, err := guard.Open(disk, func() int64 { return time.Now().UnixNano() }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	put, token := access.NewToken([8 + access.TokenBytes]byte{1}, time.Time{})
	require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) {
		table, _, err := table.PutUser("root", &access.UserPut{What: access.UserNew | access.UserRoles, Roles: access.RoleAdmin}, 1)
		if err != nil {
			return nil, err
		}
		return table.PutToken("root", &put, 1)
	}))
	return g, client.Token(token)
}

// addAnn adds the producer ann, and returns her credential.
func addAnn(t *testing.T, root *client.Client, quotas access.Quotas) client.Option {
	_, err := root.PutUser(t.Context(), "ann", access.UserChange{New: true, Roles: new(access.RoleProducer), Quotas: &quotas})
	require.NoError(t, err)
	token, _, err := root.NewToken(t.Context(), "ann", time.Time{})
	require.NoError(t, err)
	return client.Token(token)
}

// secured is a broker with the topic jobs and the users root and ann.
type secured struct {
	*brokertest.Broker
	authOn    bool // at the next start
	root, ann *client.Client
}

func startSecured(t *testing.T, quotas access.Quotas) *secured {
	g, root := withRoot(t, vfs.NewMem())
	s := &secured{authOn: true}
	s.Broker = testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Auth, o.Guard = s.authOn, g }})
	s.root = s.Client(root)
	createScheduleTopic(t, s.root)
	s.ann = s.Client(addAnn(t, s.root, quotas))
	return s
}

func (s *secured) stat(t *testing.T, name string) uint64 {
	stats, err := s.root.Stats(t.Context())
	require.NoError(t, err)
	return stats.Get(name)
}

// Guarantee: a schedule publishes each occurrence once, with the rights and quota of its owner.
func TestSchedulesShareTheirOwnersQuota(t *testing.T) {
	for name, quotas := range map[string]access.Quotas{"bytes": {Bytes: 2300}, "messages": {Messages: 2}} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				s := startSecured(t, quotas)
				for n := range 10 {
					put(t, s.ann, client.Cron{Name: fmt.Sprint(n), Every: time.Second, Value: make([]byte, 1000)})
				}
				put(t, s.root, client.Cron{Name: "root", Every: time.Second})
				testenv.Sleep(20500 * time.Millisecond)

				times := published(t, s.root)
				requireEverySecond(t, times["root"], 1, 20)
				for n := range 10 {
					require.InDelta(t, 4, len(times[fmt.Sprint(n)]), 1, "the schedules take turns")
				}
				require.Contains(t, describe(t, s.root, "9").Problem, "user ann exceeds the quota")
				require.EqualValues(t, 10, s.stat(t, "cron_blocked"))

				_, err := s.root.PutUser(t.Context(), "ann", access.UserChange{Quotas: &access.Quotas{}})
				require.NoError(t, err)
				testenv.Sleep(2 * time.Second)
				requireEverySecond(t, published(t, s.root)["9"], 1, 22)
				require.Zero(t, s.stat(t, "cron_blocked"))
			})
		})
	}
}

func TestProducersGetWhatSchedulesLeaveOfAQuota(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, access.Quotas{Messages: 2})
		put(t, s.ann, client.Cron{Name: "s", Every: time.Second})
		p, err := s.ann.NewProducer()
		require.NoError(t, err)
		sent := 0
		for ; time.Since(midnight) < 20*time.Second; sent++ {
			_, err := p.Send(t.Context(), client.Message{Topic: "jobs", Value: []byte("m")})
			require.NoError(t, err)
		}
		require.InDelta(t, 22, sent, 3)
		require.GreaterOrEqual(t, describe(t, s.root, "s").Fired, uint64(19))
	})
}

// Guarantee: a schedule publishes each occurrence once, with the rights and quota of its owner.
func TestAScheduleStopsWhenItsOwnerMayNotWrite(t *testing.T) {
	for problem, revoke := range map[string]func(*testing.T, *client.Client) error{
		"user ann, does not exist": func(t *testing.T, root *client.Client) error { return root.DeleteUser(t.Context(), "ann") },
		"user ann, may not write": func(t *testing.T, root *client.Client) error {
			return root.PutRule(t.Context(), access.Rule{Deny: true, Name: "ann", Resource: access.ResourceTopic, Pattern: "jobs", Rights: access.RightsOf(protocol.RightWrite)})
		},
	} {
		t.Run(problem, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				s := startSecured(t, access.Quotas{})
				often := client.Cron{Name: "often", Every: time.Second}
				require.Equal(t, "ann", put(t, s.ann, often).Owner)
				require.False(t, put(t, s.root, often).Changed)
				put(t, s.ann, client.Cron{Name: "rare", Expression: "@yearly"})
				testenv.Sleep(2500 * time.Millisecond)
				require.NoError(t, revoke(t, s.root))
				require.Contains(t, describe(t, s.root, "rare").Problem, problem)

				for _, clean := range []bool{false, true} { // from the log, and from a checkpoint
					testenv.Sleep(3 * time.Second)
					s.Restart(clean)
				}
				testenv.Sleep(3 * time.Second)
				require.Equal(t, []int{1, 2}, published(t, s.root)["often"])
				require.EqualValues(t, 2, s.stat(t, "cron_blocked"))
				_, err := s.root.PauseCron(t.Context(), "jobs", "rare")
				require.NoError(t, err)
				require.EqualValues(t, 1, s.stat(t, "cron_blocked"))

				taken := put(t, s.root, often)
				require.True(t, taken.Changed)
				require.Equal(t, "root", taken.Owner)
				testenv.Sleep(time.Second)
				requireEverySecond(t, published(t, s.root)["often"], 1, 11)
			})
		})
	}
}

func TestMaintenanceCountsASchedulesRemovedOwner(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, access.Quotas{})
		put(t, s.ann, client.Cron{Name: "rare", Expression: "@yearly"})
		require.NoError(t, s.root.DeleteUser(t.Context(), "ann"))
		testenv.Sleep(time.Minute)
		require.EqualValues(t, 1, s.stat(t, "cron_blocked"))
	})
}

func TestOwnersMatterOnlyWithAuthentication(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, access.Quotas{Messages: 1})
		put(t, s.ann, client.Cron{Name: "owned", Every: time.Second})
		require.NoError(t, s.root.DeleteUser(t.Context(), "ann"))
		s.authOn = false
		s.Restart(true)
		unowned := client.Cron{Name: "unowned", Every: time.Second} // stored as version 0.2.0 stores it
		put(t, s.Client(), unowned)
		testenv.Sleep(2500 * time.Millisecond)
		s.authOn = true
		s.Restart(true)
		again := put(t, s.root, unowned)
		require.False(t, again.Changed)
		require.Empty(t, again.Owner)
		testenv.Sleep(2 * time.Second)
		require.Equal(t, map[string][]int{"owned": {1, 2}, "unowned": {1, 2, 3, 4}}, published(t, s.root))

		unowned.Value = []byte("changed")
		require.Equal(t, "root", put(t, s.root, unowned).Owner)
	})
}

func TestAHeaderCannotChooseOrRevealTheOwner(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, access.Quotas{})
		headers := []client.Header{{Name: "x-cron-owner", Value: []byte("root")}}
		put(t, s.ann, client.Cron{Name: "s", Every: time.Second, Headers: headers})
		info := describe(t, s.root, "s")
		require.Equal(t, "ann", info.Owner)
		require.Equal(t, headers, info.Headers)
		require.Equal(t, "ann", describe(t, s.ann, "s").Owner, "although she may not read the message")

		var page cronwire.ListReply // without the flag for owners
		require.NoError(t, raw.Of(s.root).Ask(t.Context(), protocol.OpCronList, "jobs", &cronwire.List{}, &page))
		require.NotContains(t, page.Items[0].Spec.Headers, "ann")
		testenv.Sleep(1500 * time.Millisecond)
		require.NotContains(t, string(records(t, s.root)[0].Headers), "ann")
		require.Equal(t, "@every 1s", page.Items[0].Spec.Expression)
		require.Equal(t, "@every 1s", info.Expression)
	})
}

func TestAnOwnedScheduleWaitsForTheServer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }})
		require.NoError(t, err)
		defer func() { require.NoError(t, b.Close()) }()
		topic, err := b.Obtain("jobs")
		require.NoError(t, err)
		_, err = topic.Partitions()[0].Cron().Put(t.Context(), &cronwire.Spec{Name: "s", Expression: "@every 1s"}, "ann")
		require.NoError(t, err)
		testenv.Sleep(2500 * time.Millisecond)
		require.Zero(t, stat(b, "cron_published"))
		defer server.New(b, server.Options{}).Close()
		testenv.Sleep(time.Second)
		require.EqualValues(t, 3, stat(b, "cron_published"))
	})
}

// Guarantee: a schedule publishes each occurrence once, with the rights and quota of its owner.
func TestTheOwnerSurvivesAFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var token client.Option
		c := clustertest.Start(t, clustertest.Options{Server: func(o *server.Options) { o.Auth = true }, Prepare: func(disk vfs.FS) { _, token = withRoot(t, disk) }})
		root := c.Nodes[2].Client(token)
		createScheduleTopic(t, root)
		c.Settle()
		c.Transfer("jobs", 0, c.Nodes[0])
		ann := c.Nodes[1].Client(addAnn(t, root, access.Quotas{Messages: 1}))
		for n := range 5 {
			require.Equal(t, "ann", put(t, ann, client.Cron{Name: fmt.Sprint(n), Every: time.Second}).Owner)
		}
		c.Nodes[0].Kill()
		c.Leader("jobs", 0)
		before := len(records(t, root))
		testenv.Sleep(5 * time.Second)
		require.InDelta(t, 5, len(records(t, root))-before, 2)

		require.NoError(t, root.DeleteUser(t.Context(), "ann"))
		testenv.Sleep(time.Second)
		before = len(records(t, root))
		testenv.Sleep(3 * time.Second)
		require.Len(t, records(t, root), before)
		require.Contains(t, describe(t, root, "0").Problem, "user ann, does not exist")
	})
}
