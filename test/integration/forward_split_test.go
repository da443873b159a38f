package integration

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func collect[T any](seq iter.Seq2[T, error]) (list []T, _ error) {
	for item, err := range seq {
		if err != nil {
			return list, err
		}
		list = append(list, item)
	}
	return list, nil
}

// administer makes every request that names a topic or a group, and returns what does not depend on ids, times and
// the size of the log.
func administer(t *testing.T, cl *client.Client) (lines []string) {
	ctx := t.Context()
	note := func(what string, result any, err error) {
		if err != nil {
			result = protocol.AsError(err).Code.Name()
		}
		lines = append(lines, fmt.Sprintf("%s: %+v", what, result))
	}
	sub, err := cl.CreateSubscription(ctx, "t", protocol.SubscriptionSpec{Name: "q", From: protocol.Start}, false)
	note("create subscription", sub.Partitions, err)
	p, err := cl.NewProducer()
	require.NoError(t, err)
	for n := range uint32(6) {
		_, err := p.Send(ctx, client.Message{Topic: "t", Partition: client.Partition([]uint32{0, 1, 1, 2, 2, 2}[n]), Value: []byte("m")})
		require.NoError(t, err)
	}
	delayed, err := p.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(2), Delay: time.Hour})
	require.NoError(t, err)
	require.NoError(t, p.Close(ctx))

	info, err := cl.DescribeTopic(ctx, "t")
	for _, p := range info.Partitions {
		note("describe", []any{p.State, p.Start, p.End, p.Durable}, err)
	}
	topics, err := collect(cl.Topics(ctx))
	note("list", topics[0].Records, err)
	offsets, err := cl.Offsets(ctx, "t", protocol.End, 2, 0, 7, 2, 1)
	for _, o := range offsets {
		note("offsets", []any{o.Partition, o.Status, o.Offset}, nil)
	}
	note("offsets", len(offsets), err)
	_, err = cl.Offsets(ctx, "missing", protocol.End, 0)
	note("offsets of no topic", nil, err)

	sub, err = cl.DescribeSubscription(ctx, "t", "q")
	note("show", []any{sub.Counts, sub.Partitions}, err)
	_, err = cl.DescribeSubscription(ctx, "t", "missing")
	note("show nothing", nil, err)
	subs, err := collect(cl.Subscriptions(ctx, "t"))
	note("subscriptions", subs[0].Counts, err)
	for _, n := range []uint32{1, 9} {
		peeked, err := collect(cl.Peek(ctx, "t", n, "q", protocol.StateAny, 0))
		note("peek", peeked, err)
	}
	events, err := collect(cl.Trace(ctx, "t", protocol.Trace{Partition: 2, Offset: 1}))
	note("trace", len(events) > 0, err)
	waiting, err := collect(cl.Scheduled(ctx, "t", 2, client.ScheduleFilter{}))
	note("scheduled", len(waiting), err)
	for range 2 {
		done, err := cl.CancelScheduled(ctx, "t", 2, delayed.Ticket)
		note("cancel", done, err)
	}

	note("commit", nil, cl.CommitGroup(ctx, "g", "t", map[uint32]uint64{0: 1, 2: 2}))
	note("commit beyond the end", nil, cl.CommitGroup(ctx, "g", "t", map[uint32]uint64{0: 1, 2: 9}))
	for _, wanted := range [][]uint32{nil, {2, 0}, {0, 8}} {
		committed, err := cl.Committed(ctx, "g", "t", wanted...)
		note("committed", committed, err)
	}
	for _, to := range []protocol.Position{protocol.At(3), protocol.At(1)} { // partition 0 has no offset 3
		moved, err := cl.SeekGroup(ctx, "g", "t", []protocol.OffsetsItem{{Partition: 2, Position: to}, {Partition: 0, Position: to}}, false)
		note("seek", moved, err)
		group, err := cl.DescribeGroup(ctx, "g")
		for _, p := range group.Partitions {
			note("group", []uint64{uint64(p.Partition), p.Committed, p.End, p.Lag}, err)
		}
	}
	for range 2 {
		groups, err := collect(cl.Groups(ctx))
		note("groups", groups, err)
		n, err := cl.DeleteGroup(ctx, "g")
		note("delete group", n, err)
	}

	_, err = cl.CompactTopic(ctx, "t", protocol.AllPartitions)
	note("compact", nil, err)
	trimmed, err := cl.TrimTopic(ctx, "t", protocol.AllPartitions, protocol.End, false)
	for _, it := range trimmed {
		note("trim", []any{it.Partition, it.Status, it.Start, it.Records}, nil)
	}
	note("trim", len(trimmed), err)
	info, err = cl.AlterTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 4}})
	for _, p := range info.Partitions {
		note("alter", []any{p.State, p.End}, err)
	}
	note("delete subscription", nil, cl.DeleteSubscription(ctx, "t", "q"))
	note("delete", nil, cl.DeleteTopic(ctx, "t"))
	return lines
}

func TestRequestsAreAnsweredAsByAStandaloneBroker(t *testing.T) {
	var want []string
	testenv.Run(t, func(t *testing.T) {
		cl := testenv.Start(t).Client()
		_, err := cl.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: partitions}}, false)
		require.NoError(t, err)
		want = administer(t, cl)
	})
	for node := range 3 {
		testenv.Run(t, func(t *testing.T) {
			got := administer(t, start(t).Nodes[node].Client())
			require.Equal(t, strings.Join(want, "\n"), strings.Join(got, "\n"), "through node %d", node)
		})
	}
}

func TestSeekMovesARunningMember(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		cl := c.Nodes[0].Client()
		p, err := cl.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(2)})
		require.NoError(t, err)
		g, err := cl.JoinGroup("g", []string{"t"}, client.InitialPosition(protocol.Start))
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		rounds := 0
		for batch, err := range g.Batches(ctx) {
			require.NoError(t, err)
			for r := range batch.Records() {
				require.Zero(t, r.Offset)
			}
			require.NoError(t, batch.Commit(ctx))
			if rounds++; rounds == 2 {
				break
			}
			_, err = c.Nodes[2].Client().SeekGroup(ctx, "g", "t", []protocol.OffsetsItem{{Partition: 2, Position: protocol.Start}}, false)
			require.NoError(t, err)
		}
	})
}

// Leaders apply the rights of the user that another node authenticated, and changes take effect on every node.
func TestRightsHoldThroughForwarding(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var token string
		c := start(t, clustertest.Options{Server: func(o *server.Options) { o.Auth = true }, Prepare: func(disk vfs.FS) { token = addAdmin(t, disk) }})
		ctx, admin := t.Context(), c.Nodes[2].Client(client.Token(token))
		_, err := admin.PutUser(ctx, "ann", access.UserChange{New: true, Password: new("ann's password")})
		require.NoError(t, err)
		rule := func(right protocol.Right) access.Rule {
			return access.Rule{Name: "ann", Resource: access.ResourceTopic, Pattern: "t", Rights: access.RightsOf(right)}
		}
		require.NoError(t, admin.PutRule(ctx, rule(protocol.RightRead)))

		var disconnects atomic.Int32
		ann := c.Nodes[0].Client(client.User("ann", "ann's password"),
			client.WithHooks(client.Hooks{Disconnected: func(string, error, time.Duration) { disconnects.Add(1) }}))
		p, err := ann.NewProducer()
		require.NoError(t, err)
		m := client.Message{Topic: "t", Partition: client.Partition(0), Value: []byte("m")}
		_, err = p.Send(ctx, m)
		require.ErrorIs(t, err, protocol.Denied)
		require.NoError(t, admin.PutRule(ctx, rule(protocol.RightWrite)))
		_, err = p.Send(ctx, m)
		require.NoError(t, err)

		require.NoError(t, admin.CommitGroup(ctx, "secret", "t", map[uint32]uint64{0: 1}))
		require.NoError(t, admin.CommitGroup(ctx, "hers", "t", map[uint32]uint64{0: 1}))
		require.NoError(t, admin.PutRule(ctx, access.Rule{Name: "ann", Resource: access.ResourceGroup, Pattern: "hers", Rights: access.RightsOf(protocol.RightDescribe)}))
		groups, err := collect(ann.Groups(ctx))
		require.NoError(t, err)
		require.Equal(t, []protocol.GroupSummary{{Name: "hers"}}, groups, "the metadata leader filters by her rights")

		limited, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		var last error
		for _, last = range ann.Read(limited, "t", client.From(protocol.Start)) {
			if last == nil {
				require.NoError(t, admin.DeleteRule(ctx, rule(protocol.RightRead)))
			}
		}
		require.ErrorIs(t, last, protocol.Denied)
		require.Zero(t, disconnects.Load(), "changes of rules end no session")

		_, err = admin.PutUser(ctx, "ann", access.UserChange{Password: new("another password")})
		require.NoError(t, err)
		c.Await("the new password to end her session", func() bool { return disconnects.Load() > 0 })
	})
}

// addAdmin stores an administrator on a disk and returns a token for it.
func addAdmin(t *testing.T, disk vfs.FS) string {
	g, err := guard.Open(disk, func() int64 { return 1 }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	put, token := access.NewToken([8 + access.TokenBytes]byte{1}, time.Time{})
	require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) {
		table, _, err := table.PutUser("root", &access.UserPut{What: access.UserNew | access.UserRoles, Roles: access.RoleAdmin}, 1)
		if err != nil {
			return nil, err
		}
		return table.PutToken("root", &put, 1)
	}))
	return token
}
