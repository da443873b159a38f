package client_test

import (
	"context"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// answerTicket acknowledges a run as scheduled: its first frame has that index.
func answerTicket(conn *clienttest.Conn, r clienttest.Run, index uint64) {
	var h protocol.Header
	h.PutAck(protocol.LevelDurable, protocol.OK, r.Handle, index, r.Records, 0)
	h.SetTicket()
	conn.Write(h[:])
}

// gather has a producer send messages as one run or several, all of them given while another run
// was in flight, and returns their frames by run. They are acknowledged from offset or ticket 10 on.
func gather(t *testing.T, l *ledger, list []client.Message, opts ...client.ProducerOption) (runs []clienttest.Run) {
	t.Helper()
	s := listenScript(t)
	conn, c := dial(t, s)
	p := producer(t, c, opts...)
	require.NoError(t, p.Async(message("first"), nil))
	conn.Open(1)
	first := conn.Run()
	for _, m := range list {
		require.NoError(t, p.Async(m, l.of(string(m.Value))))
	}
	conn.Ack(first, 9)
	index, offset := uint64(10), uint64(10)
	for n := 0; n < len(list); {
		r := conn.Run()
		if r.Frames[0].Prelude().DeliverAt != 0 {
			answerTicket(conn, r, index)
			index += uint64(len(r.Frames))
		} else {
			conn.Ack(r, offset)
			offset += uint64(r.Records)
		}
		n += int(r.Records)
		runs = append(runs, r)
	}
	l.await(t, len(list))
	for name, err := range l.errs {
		require.NoError(t, err, name)
	}
	return runs
}

// contents are the values of each frame of each run.
func contents(runs []clienttest.Run) (list [][]string) {
	for _, r := range runs {
		for _, f := range r.Frames {
			list = append(list, names(clienttest.Run{Frames: []protocol.Frame{f}}))
		}
	}
	return list
}

func with(value string, change func(*client.Message)) client.Message {
	m := message(value)
	change(&m)
	return m
}

func TestAttributesAreAbsentFromAPlainMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		runs := gather(t, newLedger(), []client.Message{message("a"), {Topic: "t", Lane: client.Normal, Value: []byte("b")}})
		require.Equal(t, [][]string{{"a", "b"}}, contents(runs))
		p := runs[0].Frames[0].Prelude()
		require.Equal(t, protocol.Prelude{}, p)
		require.Equal(t, protocol.LaneNormal, p.EffectiveLane())
	})
}

func TestLaneHasItsWireValue(t *testing.T) {
	for lane, number := range map[client.Lane]protocol.Lane{client.Critical: protocol.LaneCritical, client.High: protocol.LaneHigh,
		client.Normal: protocol.LaneNormal, client.Low: protocol.LaneLow, client.Background: protocol.LaneBackground} {
		runSubtest(t, lane.String(), func(t *testing.T) {
			runs := gather(t, newLedger(), []client.Message{with("a", func(m *client.Message) { m.Lane = lane })})
			p := runs[0].Frames[0].Prelude()
			require.Equal(t, number, p.EffectiveLane())
		})
		require.Equal(t, number.String(), lane.String())
		require.Equal(t, lane, client.LaneOf(number))
		back, err := client.ParseLane(lane.String())
		require.NoError(t, err)
		require.Equal(t, lane, back)
	}
	lane, err := client.ParseLane("urgent")
	require.ErrorIs(t, err, protocol.BadRequest)
	require.Equal(t, client.Normal, lane, "a lane that cannot be read is not the highest")
}

func TestLanesShareARunButNotAFrame(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		high := func(m *client.Message) { m.Lane = client.High }
		l := newLedger()
		runs := gather(t, l, []client.Message{message("a"), with("b", high), with("c", high), message("d")})
		require.Len(t, runs, 1)
		require.Equal(t, [][]string{{"a"}, {"b", "c"}, {"d"}}, contents(runs))
		require.Equal(t, []string{"a", "b", "c", "d"}, l.order)
		require.Equal(t, uint64(13), l.acks["d"].Offset)
		require.Equal(t, "t/0@12", l.acks["c"].String())
	})
}

func TestDelayedAndPlainMessagesNeverShareARun(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		later := func(m *client.Message) { m.Delay = time.Hour }
		l := newLedger()
		runs := gather(t, l, []client.Message{message("a"), with("b", later), with("c", later), message("d"), message("e"), with("f", later)})
		for _, r := range runs {
			for _, f := range r.Frames {
				require.Equal(t, r.Frames[0].Prelude().DeliverAt != 0, f.Prelude().DeliverAt != 0)
			}
		}
		require.Equal(t, [][]string{{"a"}, {"b"}, {"c"}, {"d", "e"}, {"f"}}, contents(runs))
		require.Equal(t, []string{"a", "b", "c", "d", "e", "f"}, l.order)
		require.Equal(t, client.Ack{Topic: "t", Offset: 12, Level: protocol.LevelDurable}, l.acks["e"])
		require.Equal(t, client.Ack{Topic: "t", Ticket: 11, Level: protocol.LevelDurable}, l.acks["c"])
		require.Equal(t, "t/0#12", l.acks["f"].String())
		require.True(t, l.acks["f"].Scheduled())
		require.False(t, l.acks["e"].Scheduled())
	})
}

// TestDelayedMessageHasItsOwnTicket: messages that are due at the same instant may have come
// from different callers, so each has a ticket of its own.
func TestDelayedMessageHasItsOwnTicket(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		noon := func(m *client.Message) { m.DeliverAt = time.Now().Add(time.Hour).Truncate(time.Hour) }
		l := newLedger()
		runs := gather(t, l, []client.Message{with("a", noon), with("b", noon), with("c", noon)})
		require.Equal(t, [][]string{{"a"}, {"b"}, {"c"}}, contents(runs))
		require.Equal(t, []uint64{10, 11, 12}, []uint64{l.acks["a"].Ticket, l.acks["b"].Ticket, l.acks["c"].Ticket})
	})
}

func TestDelayedMessagesWithOneDueTimeCanShareATicket(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		at := time.Now().Add(time.Hour)
		noon := func(m *client.Message) { m.DeliverAt = at }
		l := newLedger()
		runs := gather(t, l, []client.Message{with("a", noon), with("b", noon), with("c", func(m *client.Message) { m.DeliverAt = at.Add(1) })}, client.ShareTickets())
		require.Len(t, runs, 1)
		require.Equal(t, [][]string{{"a", "b"}, {"c"}}, contents(runs))
		require.Equal(t, []uint64{10, 10, 11}, []uint64{l.acks["a"].Ticket, l.acks["b"].Ticket, l.acks["c"].Ticket})
		require.Zero(t, l.acks["b"].Offset)
	})
}

// TestDelayIsCountedFromTheCallAndNeverShort, also of a message that waits for its topic.
func TestDelayIsCountedFromTheCallAndNeverShort(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p, l := producer(t, c), newLedger()
		for i, d := range []time.Duration{1, time.Millisecond, time.Hour, 9 * 24 * time.Hour, protocol.MaxDelay} {
			before := time.Now().UnixNano()
			require.NoError(t, p.Async(with("a", func(m *client.Message) { m.Delay = d }), l.of(d.String())))
			after := time.Now().UnixNano()
			if i == 0 {
				conn.Open(1)
			}
			r := conn.Run()
			due := r.Frames[0].Prelude().DeliverAt
			require.GreaterOrEqual(t, due, uint64(before)+uint64(d))
			require.LessOrEqual(t, due, uint64(after)+uint64(d))
			answerTicket(conn, r, uint64(i+1))
			l.await(t, 1)
		}
	})
}

func TestDeliverAtIsKeptToTheNanosecond(t *testing.T) {
	for _, zone := range []*time.Location{time.Local, time.UTC, time.FixedZone("far", 13*3600)} {
		runSubtest(t, zone.String(), func(t *testing.T) {
			at := time.Now().Add(time.Hour + 123456789).In(zone)
			runs := gather(t, newLedger(), []client.Message{with("a", func(m *client.Message) { m.DeliverAt = at })})
			require.Equal(t, uint64(at.UnixNano()), runs[0].Frames[0].Prelude().DeliverAt)
		})
	}
}

func TestDeliverAtInThePastIsDueAtOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		l := newLedger()
		runs := gather(t, l, []client.Message{
			with("a", func(m *client.Message) { m.DeliverAt = time.Now() }),
			with("b", func(m *client.Message) { m.DeliverAt = time.Unix(-1e10, 0) }),
		})
		require.Equal(t, [][]string{{"a", "b"}}, contents(runs))
		require.Equal(t, protocol.Prelude{}, runs[0].Frames[0].Prelude())
		require.False(t, l.acks["b"].Scheduled())
	})
}

func TestTTLStartsWhenTheMessageIsDue(t *testing.T) {
	start := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) // of every bubble
	for i, m := range []client.Message{
		{Topic: "t", Value: []byte("a"), TTL: time.Nanosecond},
		{Topic: "t", Value: []byte("a"), TTL: time.Minute},
		{Topic: "t", Value: []byte("a"), TTL: time.Minute, DeliverAt: time.Unix(1, 0)},
		{Topic: "t", Value: []byte("a"), TTL: time.Minute, Delay: time.Hour},
		{Topic: "t", Value: []byte("a"), TTL: time.Nanosecond, DeliverAt: start.Add(time.Hour)},
		{Topic: "t", Value: []byte("a"), TTL: 200 * 365 * 24 * time.Hour, Delay: protocol.MaxDelay},
	} {
		runSubtest(t, fmt.Sprint(i), func(t *testing.T) {
			testenv.Sleep(123 * time.Microsecond) // not a whole millisecond
			before := uint64(time.Now().UnixNano())
			p := gather(t, newLedger(), []client.Message{m})[0].Frames[0].Prelude()
			least, most := before, uint64(time.Now().UnixNano())
			if p.DeliverAt != 0 {
				least, most = p.DeliverAt, p.DeliverAt
			}
			require.GreaterOrEqual(t, p.ExpireAt, least+uint64(m.TTL))
			require.Less(t, p.ExpireAt, most+uint64(m.TTL)+uint64(time.Millisecond))
			require.Zero(t, p.ExpireAt%uint64(time.Millisecond), "a whole millisecond, which neighbours share")
		})
	}
}

func TestTTLLetsConsecutiveMessagesShareAFrame(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p := producer(t, c, client.Linger(time.Minute)) // sends nothing by itself
		flush := func() (<-chan error, clienttest.Run) {
			flushed := make(chan error, 1)
			go func() { flushed <- p.Flush(context.Background()) }()
			return flushed, conn.Run()
		}
		require.NoError(t, p.Async(message("first"), nil))
		conn.Open(1)
		flushed, first := flush() // now partitions are known, and what follows goes to its batch at once
		conn.Ack(first, 0)
		require.NoError(t, <-flushed)
		const n = 2000
		for i := range n {
			require.NoError(t, p.Async(with("a", func(m *client.Message) { m.TTL = time.Minute }), nil))
			if i%500 == 499 {
				testenv.Sleep(time.Millisecond)
			}
		}
		flushed, r := flush()
		conn.Ack(r, 1)
		require.NoError(t, <-flushed)
		require.EqualValues(t, n, r.Records)
		require.Len(t, r.Frames, 4, "one for each millisecond")
	})
}

func TestAttributesAreValidatedImmediately(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		p := producer(t, c)
		for what, bad := range map[string]client.Message{
			"Delay = -1ns is negative":                    {Delay: -1},
			"Delay = -2562047h":                           {Delay: math.MinInt64},
			"delay in ms":                                 {Delay: protocol.MaxDelay + 1},
			"delay in ms: 9223372036":                     {Delay: math.MaxInt64},
			"delay in ms: 315":                            {DeliverAt: time.Now().Add(protocol.MaxDelay + time.Minute)},
			"9223372036855 exceeds the limit of 31536000": {DeliverAt: time.Unix(1<<50, 0)},
			"choose one":                                  {Delay: 1, DeliverAt: time.Now().Add(time.Hour)},
			"and DeliverAt":                               {Delay: 1, DeliverAt: time.Unix(1, 0)},
			"TTL = -1s is negative":                       {TTL: -time.Second},
			"after the year 2262":                         {TTL: math.MaxInt64},
			"unknown priority: 5 exceeds the limit of 4":  {Lane: client.Background + 1},
			"unknown priority: 255":                       {Lane: 255},
		} {
			bad.Topic, bad.Value = "t", []byte("v")
			err := p.Async(bad, func(client.Ack, error) { t.Error("told of a message that was not taken") })
			require.ErrorIs(t, err, protocol.BadRequest, what)
			require.ErrorContains(t, err, what)
			require.NotEmpty(t, protocol.AsError(err).Setting)
			_, err = p.Send(within(t), bad)
			require.ErrorIs(t, err, protocol.BadRequest, what)
		}
		records, bytes := p.Buffered()
		require.Zero(t, records+bytes)
		var e *protocol.Error
		require.ErrorAs(t, p.Async(with("a", func(m *client.Message) { m.Delay = protocol.MaxDelay + 1 }), nil), &e)
		require.Equal(t, uint64(protocol.MaxDelay/time.Millisecond), e.Limit)
		require.Greater(t, e.Actual, e.Limit)
	})
}

// TestAttributesAreClearedInReusedBatches: the batch of a scheduled message is filled again, by the
// producer and, exchanged, by the caller.
func TestAttributesAreClearedInReusedBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p, l := producer(t, c), newLedger()
		var b client.Batch
		for round := range 4 {
			require.NoError(t, p.Async(with("later", func(m *client.Message) { m.Delay, m.TTL, m.Lane = time.Hour, time.Hour, client.Low }), l.of(fmt.Sprint("later", round))))
			if round == 0 {
				conn.Open(1)
			}
			r := conn.Run()
			require.Equal(t, protocol.FlagDeliverAt|protocol.FlagExpireAt|protocol.FlagLane, r.Frames[0].Prelude().Flags)
			answerTicket(conn, r, 3)
			l.await(t, 1)
			require.NoError(t, b.Add(nil, []byte("batch")))
			require.NoError(t, p.AsyncBatch("t", 0, &b, l.of(fmt.Sprint("batch", round))))
			r = conn.Run()
			require.Equal(t, protocol.Prelude{}, r.Frames[0].Prelude())
			conn.Ack(r, 5)
			l.await(t, 1)
			require.Equal(t, client.Ack{Topic: "t", Offset: 5, Level: protocol.LevelDurable}, l.acks[fmt.Sprint("batch", round)])
			require.NoError(t, p.Async(message("plain"), l.of(fmt.Sprint("plain", round))))
			r = conn.Run()
			require.Equal(t, protocol.Prelude{}, r.Frames[0].Prelude())
			conn.Ack(r, 6)
			l.await(t, 1)
		}
	})
}

func TestAttributesSurviveWithdrawalOfAnotherMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p, l := producer(t, c, client.ShareTickets()), newLedger()
		require.NoError(t, p.Async(message("first"), l.of("first")))
		conn.Open(1)
		first := conn.Run()
		at := time.Now().Add(time.Hour)
		low := func(m *client.Message) { m.Lane, m.DeliverAt = client.Low, at }
		require.NoError(t, p.Async(with("a", low), l.of("a")))
		ctx, cancel := context.WithCancel(within(t))
		sent := ask(func() (client.Ack, error) { return p.Send(ctx, with("b", low)) })
		requireBuffered(t, p, 3)
		settle(t, conn, c)
		cancel()
		_, err := sent()
		var d *client.DeliveryError
		require.ErrorAs(t, err, &d)
		require.False(t, d.Sent)
		conn.Ack(first, 0)
		r := conn.Run()
		require.Equal(t, []string{"a"}, names(r))
		require.Equal(t, protocol.Prelude{Flags: protocol.FlagDeliverAt | protocol.FlagLane, DeliverAt: uint64(at.UnixNano()), Lane: protocol.LaneLow}, r.Frames[0].Prelude())
		answerTicket(conn, r, 1)
		l.await(t, 2)
	})
}

func TestDelayedRunsAreResentUnchanged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p, l := producer(t, c), newLedger()
		require.NoError(t, p.Async(with("a", func(m *client.Message) { m.Delay = time.Hour }), l.of("a")))
		conn.Open(1)
		before := conn.Run()
		require.NoError(t, p.Async(message("b"), l.of("b")))
		conn.Drop()
		conn = s.Greet()
		conn.Open(1)
		again := conn.Run()
		require.Equal(t, before.Frames, again.Frames, "the delay does not begin anew, and nothing joined")
		answerTicket(conn, again, 4)
		conn.Ack(conn.Run(), 0)
		l.await(t, 2)
		require.Equal(t, uint64(4), l.acks["a"].Ticket)
		require.Zero(t, l.acks["b"].Ticket)
	})
}

// TestAttributesOfOneBadMessageDoNotFailItsRun: the broker's clock may be behind, so that it takes a delay
// for too long which the client allowed.
func TestAttributesOfOneBadMessageDoNotFailItsRun(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p, l := producer(t, c), newLedger()
		require.NoError(t, p.Async(message("first"), l.of("first")))
		conn.Open(1)
		first := conn.Run()
		for i, v := range []string{"a", "b", "c"} {
			require.NoError(t, p.Async(with(v, func(m *client.Message) { m.Delay = time.Duration(i+1) * time.Hour }), l.of(v)))
		}
		conn.Ack(first, 0)
		conn.RefuseRun(conn.Run(), &protocol.Error{Code: protocol.BadRequest})
		for i, v := range []string{"a", "b", "c"} {
			r := conn.Run()
			require.Equal(t, []string{v}, names(r))
			if v == "b" {
				conn.RefuseRun(r, &protocol.Error{Code: protocol.BadRequest})
			} else {
				answerTicket(conn, r, uint64(i+1))
			}
		}
		l.await(t, 4)
		require.ErrorIs(t, l.errs["b"], protocol.BadRequest)
		require.Equal(t, uint64(1), l.acks["a"].Ticket)
		require.Equal(t, uint64(3), l.acks["c"].Ticket)
		require.NoError(t, l.errs["c"])
	})
}

func TestDelayedAckWithAnInvalidTicketEndsTheConnection(t *testing.T) {
	for _, bad := range []struct {
		what  string
		delay time.Duration
		index uint64
	}{
		{"of an ordinary run", 0, 7},
		{"0", time.Hour, 0},
		{"that wraps", time.Hour, math.MaxUint64},
	} {
		runSubtest(t, bad.what, func(t *testing.T) {
			s := listenScript(t)
			conn, c := dial(t, s)
			p, l := producer(t, c), newLedger()
			require.NoError(t, p.Async(with("a", func(m *client.Message) { m.Delay = bad.delay }), l.of("a")))
			conn.Open(1)
			answerTicket(conn, conn.Run(), bad.index)
			conn.AwaitEnd()
			conn = s.Greet()
			conn.Open(1)
			conn.Ack(conn.Run(), 0)
			l.await(t, 1)
			require.NoError(t, l.errs["a"])
		})
	}
}

func TestDelayedMessageOfLevelNoneHasNoTicket(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		_, err := c.CreateTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelNone)}}, false)
		require.NoError(t, err)
		p := producer(t, c, client.Durable(protocol.LevelNone))
		ack, err := p.Send(within(t), with("a", func(m *client.Message) { m.Delay = time.Hour }))
		require.NoError(t, err)
		require.False(t, ack.Scheduled())
		require.Equal(t, client.NoOffset, ack.Offset)
		require.Equal(t, "t/0", ack.String())
		require.NoError(t, p.Close(within(t)))
		synctest.Wait()
		stats, err := c.ScheduleStats(within(t), "t")
		require.NoError(t, err)
		require.EqualValues(t, 1, stats.Waiting)
	})
}
