package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// aboutTickets are the calls about ticket t/2#17, by opcode.
func aboutTickets(c *client.Client, due time.Time) map[protocol.Opcode]func() (bool, error) {
	ctx := context.Background()
	return map[protocol.Opcode]func() (bool, error){
		protocol.OpScheduleCancel:  func() (bool, error) { return c.CancelScheduled(ctx, "t", 2, 17) },
		protocol.OpScheduleFireNow: func() (bool, error) { return c.FireScheduled(ctx, "t", 2, 17) },
		protocol.OpScheduleMove:    func() (bool, error) { return c.MoveScheduled(ctx, "t", 2, 17, due) },
	}
}

func TestTicketRequestsReportWhetherTheyTookEffect(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		due := time.Now().Add(time.Hour)
		for op, call := range aboutTickets(c, due) {
			want := protocol.ScheduleTicket{Partition: 2, Index: 17}
			if op == protocol.OpScheduleMove {
				want.Due = uint64(due.UnixNano())
			}
			for _, done := range []bool{true, false} {
				answer := ask(call)
				r := conn.Request(op)
				require.Equal(t, "t", r.Key)
				var m protocol.ScheduleTicket
				require.NoError(t, m.Decode(r.Payload))
				require.Equal(t, want, m)
				conn.Reply(r, &protocol.ScheduleReply{Done: done})
				got, err := answer()
				require.NoError(t, err)
				require.Equal(t, done, got)
			}
		}
	})
}

// TestTicketRetryNeverDeniesTheFirstRequestsEffect: the answer to the first request was lost; a second
// one that finds nothing must not say that the message will be delivered.
func TestTicketRetryNeverDeniesTheFirstRequestsEffect(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		for op, call := range aboutTickets(c, time.Now().Add(time.Hour)) {
			for _, done := range []bool{true, false} {
				answer := ask(call)
				conn.Request(op)
				conn.Drop()
				conn = s.Greet()
				conn.Reply(conn.Request(op), &protocol.ScheduleReply{Done: done})
				got, err := answer()
				require.Equal(t, done, got)
				if done {
					require.NoError(t, err)
					continue
				}
				require.ErrorIs(t, err, protocol.UnknownOutcome)
				require.ErrorContains(t, err, "t/2#17 was no longer waiting")
			}
		}
	})
}

func TestTicketRefusalAfterALostResponseIsAnUnknownOutcome(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		answer := ask(func() (bool, error) { return c.CancelScheduled(context.Background(), "t", 0, 1) })
		conn.Request(protocol.OpScheduleCancel)
		conn.Drop()
		conn = s.Greet()
		conn.Refuse(conn.Request(protocol.OpScheduleCancel), &protocol.Error{Code: protocol.StorageFailed})
		_, err := answer()
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		require.ErrorIs(t, err, protocol.StorageFailed)
	})
}

func TestTicketsAndTimesAreValidatedLocally(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		_, err := c.CancelScheduled(context.Background(), "t", 0, 0)
		require.ErrorIs(t, err, protocol.BadRequest)
		_, err = c.CancelScheduled(context.Background(), "t#1", 0, 1)
		require.ErrorIs(t, err, protocol.BadName)
		_, err = c.MoveScheduled(context.Background(), "t", 0, 1, time.Now().Add(protocol.MaxDelay+time.Minute))
		require.ErrorIs(t, err, protocol.BadRequest)
		require.Equal(t, "delay", protocol.AsError(err).Setting)
		settle(t, conn, c)
		moved := ask(func() (bool, error) { return c.MoveScheduled(context.Background(), "t", 0, 1, time.Time{}) })
		r := conn.Request(protocol.OpScheduleMove)
		var m protocol.ScheduleTicket
		require.NoError(t, m.Decode(r.Payload))
		require.Equal(t, uint64(1), m.Due, "the past is now, not never")
		conn.Reply(r, &protocol.ScheduleReply{Done: true})
		_, err = moved()
		require.NoError(t, err)
	})
}

func TestScheduledBatchesArePaged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		before := time.Now().Add(time.Hour)
		got := collect(c.Scheduled(context.Background(), "t", 2, client.ScheduleFilter{After: 5, Before: before}))
		for _, page := range []struct {
			after uint64
			reply protocol.ScheduleListReply
		}{
			{5, protocol.ScheduleListReply{More: true, Items: []protocol.ScheduleItem{{Index: 6}, {Index: 9, Key: "k"}}}},
			{9, protocol.ScheduleListReply{Items: []protocol.ScheduleItem{{Index: 30}}}},
		} {
			r := conn.Request(protocol.OpScheduleList)
			var m protocol.ScheduleList
			require.NoError(t, m.Decode(r.Payload))
			require.Equal(t, protocol.ScheduleList{Partition: 2, After: page.after, Before: uint64(before.UnixNano())}, m)
			conn.Reply(r, &page.reply)
		}
		items := got()
		require.NoError(t, items.err)
		require.Len(t, items.items, 3)
		require.Equal(t, "k", items.items[1].Key)
	})
}

func TestScheduleStatsAddAllPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		got := ask(func() (client.ScheduleStats, error) { return c.ScheduleStats(context.Background(), "t") })
		conn.Reply(conn.Request(protocol.OpTopicDescribe), &protocol.TopicInfo{Name: "t", Partitions: make([]protocol.PartitionInfo, 3)})
		for n, page := range []protocol.ScheduleListReply{
			{Waiting: 3, Bytes: 300, Next: 5000, Bars: []uint64{1, 2}},
			{},
			{Waiting: 4, Bytes: 50, Next: 4000, Bars: []uint64{0, 1, 3}},
		} {
			r := conn.Request(protocol.OpScheduleList)
			var m protocol.ScheduleList
			require.NoError(t, m.Decode(r.Payload))
			require.Equal(t, protocol.ScheduleList{Partition: uint32(n), Flags: protocol.ScheduleCountsOnly}, m)
			conn.Reply(r, &page)
		}
		stats, err := got()
		require.NoError(t, err)
		require.Equal(t, client.ScheduleStats{Waiting: 7, Bytes: 350, Next: time.Unix(0, 4000), Bars: []uint64{1, 3, 3}}, stats)
	})
}
