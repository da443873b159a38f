package client_test

import (
	"context"
	"errors"
	"iter"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// collected is what an iterator yielded.
type collected[T any] struct {
	items []T
	err   error
}

// collect runs an iterator while the test plays the broker.
func collect[T any](seq iter.Seq2[T, error]) func() collected[T] {
	done := make(chan collected[T], 1)
	go func() {
		var c collected[T]
		for v, err := range seq {
			if err != nil {
				c.err = errors.Join(c.err, err)
				continue
			}
			c.items = append(c.items, v)
		}
		done <- c
	}()
	return func() collected[T] { return <-done }
}

func mailer() protocol.SubscriptionSpec {
	return protocol.SubscriptionSpec{Name: "mailer", From: protocol.End, Settings: protocol.SubscriptionSettings{{ID: protocol.SettingMaxAttempts, Value: 3}}}
}

func TestSubscriptionsAreCreatedAsAsked(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		ctx := context.Background()
		for _, want := range []struct {
			flags uint16
			call  func() (protocol.SubscriptionInfo, error)
		}{
			{0, func() (protocol.SubscriptionInfo, error) { return c.CreateSubscription(ctx, "t", mailer(), false) }},
			{protocol.SubscriptionIfMissing, func() (protocol.SubscriptionInfo, error) { return c.CreateSubscription(ctx, "t", mailer(), true) }},
			{protocol.SubscriptionAlter, func() (protocol.SubscriptionInfo, error) { return c.AlterSubscription(ctx, "t", mailer()) }},
		} {
			made := ask(want.call)
			r := conn.Request(protocol.OpSubscriptionCreate)
			require.Equal(t, want.flags, r.Header.Flags())
			require.Equal(t, "t", r.Key)
			var got protocol.SubscriptionSpec
			require.NoError(t, got.Decode(r.Payload))
			require.Equal(t, mailer(), got)
			conn.Reply(r, &protocol.SubscriptionInfo{Generation: 7, Spec: got})
			info, err := made()
			require.NoError(t, err)
			require.Equal(t, uint32(7), info.Generation)
		}
		settle(t, conn, c)
	})
}

func TestSubscriptionsAreValidatedLocally(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		bad := mailer()
		bad.Settings[0].Value = 256
		_, err := c.CreateSubscription(context.Background(), "t", bad, true)
		require.ErrorIs(t, err, protocol.BadRequest)
		_, err = c.AlterSubscription(context.Background(), "../t", mailer())
		require.ErrorIs(t, err, protocol.BadName)
		require.ErrorIs(t, c.DeleteSubscription(context.Background(), "t", ""), protocol.BadName)
		settle(t, conn, c) // would meet a request before this
	})
}

// TestSubscriptionCreationIsRetriedOnlyWhenSafe, when the connection ends before the answer.
func TestSubscriptionCreationIsRetriedOnlyWhenSafe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		ctx := context.Background()
		made := ask(func() (protocol.SubscriptionInfo, error) { return c.CreateSubscription(ctx, "t", mailer(), false) })
		conn.Request(protocol.OpSubscriptionCreate)
		conn.Drop()
		conn = s.Greet()
		_, err := made()
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		for _, call := range []func() (protocol.SubscriptionInfo, error){
			func() (protocol.SubscriptionInfo, error) { return c.CreateSubscription(ctx, "t", mailer(), true) },
			func() (protocol.SubscriptionInfo, error) { return c.AlterSubscription(ctx, "t", mailer()) },
		} {
			made := ask(call)
			first := conn.Request(protocol.OpSubscriptionCreate)
			conn.Drop()
			conn = s.Greet()
			again := conn.Request(protocol.OpSubscriptionCreate)
			require.Equal(t, first.Payload, again.Payload)
			require.Equal(t, first.Header.Flags(), again.Header.Flags())
			conn.Reply(again, &protocol.SubscriptionInfo{Generation: 2})
			info, err := made()
			require.NoError(t, err)
			require.Equal(t, uint32(2), info.Generation)
		}
		deleted := ask(func() (struct{}, error) { return struct{}{}, c.DeleteSubscription(ctx, "t", "mailer") })
		conn.Request(protocol.OpSubscriptionDelete)
		conn.Drop()
		conn = s.Greet()
		_, err = deleted()
		require.ErrorIs(t, err, protocol.UnknownOutcome, "a repeat could hit another subscription of the name")
		settle(t, conn, c)
	})
}

func TestSubscriptionsArePaged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		list := collect(c.Subscriptions(context.Background(), "t"))
		named := func(names ...string) (list []protocol.SubscriptionInfo) {
			for _, n := range names {
				list = append(list, protocol.SubscriptionInfo{Spec: protocol.SubscriptionSpec{Name: n}})
			}
			return list
		}
		for _, page := range []struct {
			after string
			reply protocol.SubscriptionListReply
		}{
			{"", protocol.SubscriptionListReply{More: true, Items: named("a", "b")}},
			{"b", protocol.SubscriptionListReply{Items: named("c")}},
		} {
			r := conn.Request(protocol.OpSubscriptionList)
			var m protocol.SubscriptionList
			require.NoError(t, m.Decode(r.Payload))
			require.Equal(t, page.after, m.After)
			conn.Reply(r, &page.reply)
		}
		got := list()
		require.NoError(t, got.err)
		require.Len(t, got.items, 3)
		require.Equal(t, "c", got.items[2].Spec.Name)
	})
}

// show answers SUBSCRIPTION_SHOW, which must ask from a partition on.
func show(t *testing.T, conn *clienttest.Conn, from uint32, info protocol.SubscriptionInfo, partitions ...uint32) {
	t.Helper()
	r := conn.Request(protocol.OpSubscriptionShow)
	var m protocol.SubscriptionName
	require.NoError(t, m.Decode(r.Payload))
	require.Equal(t, protocol.SubscriptionName{Name: "mailer", Partition: from}, m)
	for _, n := range partitions {
		info.Partitions = append(info.Partitions, protocol.SubscriptionPartition{Partition: n})
	}
	conn.Reply(r, &info)
}

func TestSubscriptionDescriptionHasAllPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		describe := func() func() (protocol.SubscriptionInfo, error) {
			return ask(func() (protocol.SubscriptionInfo, error) {
				return c.DescribeSubscription(context.Background(), "t", "mailer")
			})
		}
		got := describe()
		show(t, conn, 0, protocol.SubscriptionInfo{Generation: 3, Consumers: 2, More: true}, 0, 1)
		show(t, conn, 2, protocol.SubscriptionInfo{Generation: 3, More: true}, 2, 5)
		show(t, conn, 6, protocol.SubscriptionInfo{Generation: 3}, 6)
		info, err := got()
		require.NoError(t, err)
		require.Len(t, info.Partitions, 5)
		require.Equal(t, uint32(5), info.Partitions[3].Partition)
		require.Equal(t, uint32(2), info.Consumers)
		require.False(t, info.More)

		got = describe()
		show(t, conn, 0, protocol.SubscriptionInfo{Generation: 3, More: true}, 0)
		show(t, conn, 1, protocol.SubscriptionInfo{Generation: 4}, 1)
		_, err = got()
		require.ErrorIs(t, err, protocol.UnknownSubscription, "not one half of each")
		got = describe()
		show(t, conn, 0, protocol.SubscriptionInfo{Generation: 3, More: true}, 0)
		show(t, conn, 1, protocol.SubscriptionInfo{Generation: 3, More: true}, 0)
		_, err = got()
		require.ErrorIs(t, err, protocol.BadFrame)
	})
}

func TestPeekFollowsEmptyPagesToTheEnd(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		got := collect(c.Peek(context.Background(), "t", 3, "mailer", protocol.StateLeased, 10))
		for _, page := range []struct {
			from  uint64
			reply protocol.PeekReply
		}{
			{10, protocol.PeekReply{Next: 500}},
			{500, protocol.PeekReply{Next: 700, Items: []protocol.PeekItem{{Offset: 600, State: protocol.StateLeased, Attempts: 2, Holder: "h"}}}},
			{700, protocol.PeekReply{Next: protocol.NoStop, Items: []protocol.PeekItem{{Offset: 700}}}},
		} {
			r := conn.Request(protocol.OpPeek)
			var m protocol.Peek
			require.NoError(t, m.Decode(r.Payload))
			require.Equal(t, protocol.Peek{Partition: 3, Name: "mailer", State: protocol.StateLeased, From: page.from}, m)
			conn.Reply(r, &page.reply)
		}
		items := got()
		require.NoError(t, items.err)
		require.Len(t, items.items, 2)
		require.Equal(t, "h", items.items[0].Holder)
		settle(t, conn, c)
	})
}

// loops are the calls that follow pages, each until its end or error.
func loops(c *client.Client) map[protocol.Opcode]func(context.Context) error {
	drain := func(ctx context.Context, op protocol.Opcode) (err error) {
		switch op {
		case protocol.OpSubscriptionList:
			for _, err = range c.Subscriptions(ctx, "t") {
			}
		case protocol.OpSubscriptionShow:
			_, err = c.DescribeSubscription(ctx, "t", "mailer")
		case protocol.OpPeek:
			for _, err = range c.Peek(ctx, "t", 0, "mailer", protocol.StateAny, 5) {
			}
		case protocol.OpScheduleList:
			for _, err = range c.Scheduled(ctx, "t", 0, client.ScheduleFilter{}) {
			}
		case protocol.OpTrace:
			for _, err = range c.Trace(ctx, "t", protocol.Trace{Kind: protocol.TraceKey, Value: "k"}) {
			}
		}
		return err
	}
	calls := map[protocol.Opcode]func(context.Context) error{}
	for _, op := range []protocol.Opcode{protocol.OpSubscriptionList, protocol.OpSubscriptionShow, protocol.OpPeek, protocol.OpScheduleList, protocol.OpTrace} {
		calls[op] = func(ctx context.Context) error { return drain(ctx, op) }
	}
	return calls
}

// TestPagingFailsIfAPageDoesNotAdvance: a broker that says the same for ever keeps nobody for ever.
func TestPagingFailsIfAPageDoesNotAdvance(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		for op, call := range loops(c) {
			for what, page := range map[string]clienttest.Message{
				"empty": map[protocol.Opcode]clienttest.Message{
					protocol.OpSubscriptionList: &protocol.SubscriptionListReply{More: true},
					protocol.OpSubscriptionShow: &protocol.SubscriptionInfo{More: true},
					protocol.OpPeek:             &protocol.PeekReply{Next: 5},
					protocol.OpScheduleList:     &protocol.ScheduleListReply{More: true},
					protocol.OpTrace:            &protocol.TraceReply{More: true},
				}[op],
				"the same": map[protocol.Opcode]clienttest.Message{
					protocol.OpSubscriptionList: &protocol.SubscriptionListReply{More: true, Items: []protocol.SubscriptionInfo{{Spec: protocol.SubscriptionSpec{Name: "a"}}}},
					protocol.OpSubscriptionShow: &protocol.SubscriptionInfo{More: true, Partitions: []protocol.SubscriptionPartition{{Partition: 9}}},
					protocol.OpPeek:             &protocol.PeekReply{Next: 7},
					protocol.OpScheduleList:     &protocol.ScheduleListReply{More: true, Items: []protocol.ScheduleItem{{Index: 8}}},
					protocol.OpTrace:            &protocol.TraceReply{More: true, Next: 4},
				}[op],
			} {
				ended := ask(func() (struct{}, error) { return struct{}{}, call(context.Background()) })
				conn.Reply(conn.Request(op), page)
				if what == "the same" || op == protocol.OpTrace { // the first page of a trace may begin at 0
					conn.Reply(conn.Request(op), page)
				}
				_, err := ended()
				require.ErrorIs(t, err, protocol.BadFrame, "%v, %s", op, what)
			}
		}
	})
}

// TestPagingSurvivesALostConnection: what only asks is asked again.
func TestPagingSurvivesALostConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		last := map[protocol.Opcode]clienttest.Message{
			protocol.OpSubscriptionList: &protocol.SubscriptionListReply{},
			protocol.OpSubscriptionShow: &protocol.SubscriptionInfo{},
			protocol.OpPeek:             &protocol.PeekReply{Next: protocol.NoStop},
			protocol.OpScheduleList:     &protocol.ScheduleListReply{},
			protocol.OpTrace:            &protocol.TraceReply{},
		}
		for op, call := range loops(c) {
			ended := ask(func() (struct{}, error) { return struct{}{}, call(context.Background()) })
			conn.Request(op)
			conn.Drop()
			conn = s.Greet()
			conn.Reply(conn.Request(op), last[op])
			_, err := ended()
			require.NoError(t, err, op)
		}
	})
}

func TestPagingStopsOnBreak(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		first := ask(func() (uint64, error) {
			for it, err := range c.Peek(context.Background(), "t", 0, "mailer", protocol.StateAny, 0) {
				return it.Offset, err
			}
			return 0, nil
		})
		conn.Reply(conn.Request(protocol.OpPeek), &protocol.PeekReply{Next: 9, Items: []protocol.PeekItem{{Offset: 3}, {Offset: 4}}})
		offset, err := first()
		require.NoError(t, err)
		require.Equal(t, uint64(3), offset)
		settle(t, conn, c) // would meet another PEEK before this
	})
}

func TestChangeIsNotReportedAsRefusedWhenItsDescriptionFails(t *testing.T) {
	deleted := &protocol.Error{Code: protocol.UnknownTopic}
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		queue := ask(func() (protocol.SubscriptionInfo, error) {
			return c.CreateSubscription(t.Context(), "t", mailer(), false)
		})
		conn.Reply(conn.Request(protocol.OpSubscriptionCreate), &protocol.SubscriptionInfo{Spec: mailer(), More: true})
		conn.Refuse(conn.Request(protocol.OpSubscriptionShow), deleted)
		_, err := queue()
		require.ErrorIs(t, err, protocol.UnknownOutcome)

		topic := ask(func() (protocol.TopicInfo, error) { return c.CreateTopic(t.Context(), "t", nil, true) })
		conn.Request(protocol.OpTopicCreate)
		conn.Drop()
		conn = s.Greet()
		conn.Refuse(conn.Request(protocol.OpTopicCreate), &protocol.Error{Code: protocol.Exists})
		conn.Refuse(conn.Request(protocol.OpTopicDescribe), deleted)
		_, err = topic()
		require.ErrorIs(t, err, protocol.UnknownOutcome)
	})
}
