package client_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

// delayTogether publishes delayed jobs with these IDs, and returns their shared ticket.
func delayTogether(t *testing.T, c *client.Client, q *client.Queue, ids ...string) uint64 {
	var batch []client.Message
	due := time.Now().Add(time.Hour)
	for _, id := range ids {
		batch = append(batch, client.Message{ID: id, Value: []byte(id), DeliverAt: due})
	}
	publishTogether(t, c, batch...)
	s, err := q.Status(t.Context(), client.JobWithID(ids[0]))
	require.NoError(t, err)
	return s.Ticket
}

func TestTraceOfATicketNamesEachCancelledJob(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, ctx := testenv.Start(t).Client(), t.Context()
		q := createQueue(t, c)
		ticket := delayTogether(t, c, q, "a", "b", "c", "d")
		for _, id := range []string{"b", "d", "a"} {
			_, err := q.Cancel(ctx, client.JobWithID(id))
			require.NoError(t, err)
		}
		events := func(kind protocol.TraceKind, at uint64) (list []string) {
			for e, err := range c.Trace(ctx, "t", protocol.Trace{Kind: kind, Offset: at}) {
				require.NoError(t, err)
				if e.Kind == protocol.TraceScheduled || e.Kind == protocol.TraceCancelled {
					require.NotZero(t, e.At)
					list = append(list, fmt.Sprint(e.Kind, " ", e.Reason))
				}
			}
			return list
		}
		want := []string{"SCHEDULED batch of 4", `CANCELLED only ID "b"`, `CANCELLED only ID "d"`, `CANCELLED only ID "a"`}
		require.Equal(t, want, events(protocol.TraceTicket, ticket))
		_, err := c.FireScheduled(ctx, "t", 0, ticket)
		require.NoError(t, err)
		require.Equal(t, []string{"c"}, workOff(t, q))
		require.Equal(t, want, events(protocol.TraceTicket, ticket))
		require.Equal(t, want[:1], events(protocol.TraceOffset, 0))
	})
}

func TestRefusedCancelOfOneJobKeepsItsBatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, ctx := testenv.Start(t).Client(), t.Context()
		q := createQueue(t, c)
		ticket := delayTogether(t, c, q, "a", "b")
		cancel := func(flags uint16, id string) (bool, error) {
			m := protocol.ScheduleTicket{Index: ticket, Due: jobwire.HashID([]byte(id))}
			var reply protocol.ScheduleReply
			err := raw.Of(c).AskWithFlags(ctx, protocol.OpScheduleCancel, flags, "t", &m, &reply)
			return reply.Done, err
		}
		_, err := cancel(protocol.CancelOne|protocol.CancelFreeIDs, "a")
		require.ErrorContains(t, err, "cannot be combined")
		_, err = cancel(0, "a")
		require.ErrorIs(t, err, protocol.BadRequest)
		_, err = cancel(protocol.CancelOne, "another")
		require.ErrorIs(t, err, protocol.UnknownJob)
		_, err = c.FireScheduled(ctx, "t", 0, ticket)
		require.NoError(t, err)
		require.Equal(t, []string{"a", "b"}, workOff(t, q))
		done, err := cancel(protocol.CancelOne, "a")
		require.NoError(t, err)
		require.False(t, done)
	})
}

func TestCancelSparesTheOtherJobsOfARefusedTransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, ctx := testenv.Start(t).Client(), t.Context()
		job, result := client.Message{Value: []byte("job")}, client.Message{Topic: "results", Value: []byte("v")}
		publishTogether(t, c, job, job, job)
		q, p := controlledQueue(t, c, "t", client.Prefetch(10)), producer(t, c)
		var held []*client.Delivery
		for d, err := range q.Deliveries(ctx) {
			require.NoError(t, err)
			held = append(held, d)
			if len(held) < 3 {
				continue
			}
			_, err = q.Cancel(ctx, client.JobAt(0, 1))
			require.NoError(t, err)
			require.ErrorIs(t, client.AckAllAndSendAtomic(ctx, p, held, result), protocol.LeaseLost)
			require.NoError(t, held[0].AckAndSendAtomic(ctx, p, result))
			require.ErrorIs(t, held[1].AckAndSendAtomic(ctx, p, result), protocol.LeaseLost)
			require.NoError(t, held[2].Ack(ctx))
			break
		}
		for offset, want := range []protocol.MessageState{protocol.StateAcked, protocol.StateCancelled, protocol.StateAcked} {
			requireState(t, q, client.JobAt(0, uint64(offset)), want)
		}
	})
}
