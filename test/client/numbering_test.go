package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// producerOf is who a scripted broker says that the producer is.
const producerOf = 0xABCD

// knowing is a scripted broker that knows producers.
func knowing(t *testing.T) *clienttest.Script {
	s := listenScript(t)
	s.Hello.Features = protocol.FeatureProducer
	return s
}

// begin expects PRODUCER_INIT and gives an epoch.
func begin(t *testing.T, conn *clienttest.Conn, want protocol.ProducerInit, epoch uint16) {
	t.Helper()
	r := conn.Request(protocol.OpProducerInit)
	var m protocol.ProducerInit
	require.NoError(t, m.Decode(r.Payload))
	require.Equal(t, want, m)
	id := m.ProducerID
	if id == 0 {
		id = producerOf
	}
	conn.Reply(r, &protocol.ProducerInitReply{ProducerID: id, Epoch: epoch})
}

// numbers tells epoch and sequences of a run's frames.
func numbers(t *testing.T, r clienttest.Run) (s string) {
	t.Helper()
	for _, f := range r.Frames {
		id, epoch, first, ok := f.Producer()
		if !ok {
			s += "-"
			continue
		}
		require.NotZero(t, id)
		s += fmt.Sprintf("[%d:%d+%d]", epoch, first, f.Header().RecordCount())
	}
	return s
}

// ackPart acknowledges so many records of a run.
func ackPart(conn *clienttest.Conn, r clienttest.Run, flags uint8, base uint64, records uint32) {
	var h protocol.Header
	h.PutAck(protocol.LevelDurable, protocol.OK, r.Handle, base, records, 0)
	h.SetAckFlags(flags)
	conn.Write(h[:])
}

func outOfSequence(expected, actual uint32) *protocol.Error {
	return &protocol.Error{Code: protocol.OutOfSequence, From: uint64(expected), Actual: uint64(actual)}
}

// numbered is a producer whose first messages, of one run each, are on their way.
func numbered(t *testing.T, s *clienttest.Script, l *ledger, values []string, opts ...client.ProducerOption) (*clienttest.Conn, *client.Client, *client.Producer, []clienttest.Run) {
	t.Helper()
	conn, c := dial(t, s)
	p := producer(t, c, append([]client.ProducerOption{client.BatchBytes(64 << 10)}, opts...)...)
	var runs []clienttest.Run
	for i, v := range values {
		require.NoError(t, p.Async(large(v), l.of(v)))
		if i == 0 {
			conn.Open(1)
		}
		runs = append(runs, conn.Run())
	}
	return conn, c, p, runs
}

func TestNumberingResendsBatchesInTheirOriginalRuns(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, c, p, runs := numbered(t, s, l, []string{"a", "b", "c", "d", "e"})
		require.NoError(t, p.Async(large("f"), l.of("f")))
		settle(t, conn, c) // five are unanswered: f waits
		for i, r := range runs {
			require.Equal(t, fmt.Sprintf("[0:%d+1]", i), numbers(t, r))
		}
		conn.Ack(runs[0], 0)
		require.Equal(t, "[0:5+1]", numbers(t, conn.Run()))
		for range 2 {
			conn.Drop()
			conn = s.Greet()
			conn.Open(1)
			runs = runs[:0]
			for i := range 5 {
				runs = append(runs, conn.Run())
				require.Equal(t, fmt.Sprintf("[0:%d+1]", 1+i), numbers(t, runs[i]))
			}
		}
		ackPart(conn, runs[0], protocol.AckDuplicate, 7, 1)
		for i, r := range runs[1:] {
			conn.Ack(r, uint64(20+i))
		}
		l.await(t, 6)
		require.Equal(t, []string{"a", "b", "c", "d", "e", "f"}, l.order)
		require.Equal(t, client.Ack{Topic: "t", Offset: 7, Level: protocol.LevelDurable, Duplicate: true}, l.acks["b"])
		require.Equal(t, client.Ack{Topic: "t", Offset: 20, Level: protocol.LevelDurable}, l.acks["c"])
	})
}

// TestNumberingHandlesAPartlyDuplicateRun: a run of three frames is answered part by part; that it is sent again in
// the same runs keeps the broker's memory of it together.
func TestNumberingHandlesAPartlyDuplicateRun(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, c := dial(t, s)
		p := producer(t, c, client.BatchRecords(2))
		give := func(names ...string) {
			for _, v := range names {
				require.NoError(t, p.Async(message(v), l.of(v)))
			}
		}
		give("a", "b")
		conn.Open(1)
		first := conn.Run()
		require.Equal(t, "[0:0+2]", numbers(t, first))
		give("c", "d", "e", "f", "g", "h")
		conn.Ack(first, 0)
		require.Equal(t, "[0:2+2][0:4+2][0:6+2]", numbers(t, conn.Run()))
		conn.Drop()
		give("i")
		conn = s.Greet()
		conn.Open(1)
		again := conn.Run()
		require.Equal(t, "[0:2+2][0:4+2][0:6+2]", numbers(t, again), "nothing joins what was sent")
		ackPart(conn, again, protocol.AckDuplicate|protocol.AckMore, 10, 2)
		ackPart(conn, again, protocol.AckDuplicate|protocol.AckMore, 30, 2)
		ackPart(conn, again, 0, 50, 2)
		last := conn.Run()
		require.Equal(t, "[0:8+1]", numbers(t, last))
		conn.Ack(last, 52)
		l.await(t, 9)
		var got []string
		for _, v := range l.order[2:] {
			got = append(got, fmt.Sprintf("%s@%d %v", v, l.acks[v].Offset, l.acks[v].Duplicate))
		}
		require.Equal(t, []string{"c@10 true", "d@11 true", "e@30 true", "f@31 true", "g@50 false", "h@51 false", "i@52 false"}, got)
	})
}

func TestNumberingAckOfPartialFramesEndsTheConnection(t *testing.T) {
	for _, part := range []struct {
		flags   uint8
		records uint32
	}{{0, 1}, {protocol.AckMore, 1}, {protocol.AckMore, 0}, {0, 3}, {protocol.AckTicket, 2}} {
		runSubtest(t, fmt.Sprint(part), func(t *testing.T) {
			s, l := knowing(t), newLedger()
			conn, c := dial(t, s)
			p := producer(t, c, client.Linger(time.Minute))
			require.NoError(t, p.Async(message("a"), l.of("a")))
			require.NoError(t, p.Async(message("b"), l.of("b")))
			flushed := make(chan error, 1)
			go func() { flushed <- p.Flush(context.Background()) }()
			conn.Open(1)
			ackPart(conn, conn.Run(), part.flags, 7, part.records)
			conn.AwaitEnd()
			conn = s.Greet()
			conn.Open(1)
			conn.Ack(conn.Run(), 0)
			l.await(t, 2)
			require.NoError(t, <-flushed)
		})
	}
}

// TestNumberingResealsAMispredictedBatch: a message before it was withdrawn.
func TestNumberingResealsAMispredictedBatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, c := dial(t, s)
		p := producer(t, c, client.Linger(time.Minute))
		flushed := make(chan error, 1)
		flush := func() { go func() { flushed <- p.Flush(context.Background()) }() }
		require.NoError(t, p.Async(message("a"), l.of("a")))
		flush()
		conn.Open(1)
		conn.Ack(conn.Run(), 0)
		require.NoError(t, <-flushed)
		ctx, cancel := context.WithCancel(context.Background())
		sent := make(chan error, 1)
		go func() {
			_, err := p.Send(ctx, message("withdrawn"))
			sent <- err
		}()
		requireBuffered(t, p, 1)
		var b client.Batch
		for range 2 {
			require.NoError(t, b.Add(nil, []byte("v")))
		}
		require.NoError(t, p.AsyncBatch("t", 0, &b, l.of("b")))
		cancel()
		require.Error(t, <-sent)
		flush()
		r := conn.Run()
		require.Equal(t, "[0:1+2]", numbers(t, r))
		conn.Ack(r, 1)
		require.NoError(t, <-flushed)
		l.await(t, 2)
	})
}

// TestNumberingReusesTheNumbersOfRefusedBatches: what was sent behind a run that is refused for good is
// refused as well, and goes again under the numbers that the broker expects, without a pause.
func TestNumberingReusesTheNumbersOfRefusedBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, c, _, runs := numbered(t, s, l, []string{"a", "b", "c"})
		conn.RefuseRun(runs[0], &protocol.Error{Code: protocol.ReadOnly})
		conn.RefuseRun(runs[1], outOfSequence(0, 1))
		settle(t, conn, c)
		conn.RefuseRun(runs[2], outOfSequence(0, 2))
		for i, want := range []string{"b", "c"} {
			r := conn.Run()
			require.Equal(t, fmt.Sprintf("[0:%d+1]", i), numbers(t, r))
			require.Equal(t, []string{want}, names(r))
			conn.Ack(r, uint64(i))
		}
		l.await(t, 3)
		require.ErrorIs(t, l.errs["a"], protocol.ReadOnly)
		require.NoError(t, errors.Join(l.errs["b"], l.errs["c"]))
	})
}

// TestNumberingKeepsTheNumberOfAPossiblyStoredBatch: after a failed disk nobody knows what a restart will find, so the
// next messages begin an epoch.
func TestNumberingKeepsTheNumberOfAPossiblyStoredBatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, _, p, runs := numbered(t, s, l, []string{"a"})
		conn.RefuseRun(runs[0], &protocol.Error{Code: protocol.StorageFailed})
		l.await(t, 1)
		require.ErrorIs(t, l.errs["a"], protocol.UnknownOutcome)
		require.NoError(t, p.Async(message("b"), l.of("b")))
		r := conn.Run()
		require.Equal(t, "[1:0+1]", numbers(t, r))
		conn.Ack(r, 0)
		l.await(t, 1)
	})
}

func TestNumberingStartsAnEpochAfterAnUnknownOutcome(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, _, p, runs := numbered(t, s, l, []string{"a", "b"})
		conn.Ack(runs[0], 0)
		l.await(t, 1)
		s.Stop()
		conn.Drop()
		require.NoError(t, p.Async(message("c"), l.of("c")))
		l.await(t, 2)
		require.ErrorIs(t, l.errs["b"], protocol.UnknownOutcome)
		require.ErrorIs(t, l.errs["c"], protocol.Timeout, "it was never sent")
		s.Restart()
		done := during(t, func() error {
			_, err := p.Send(context.Background(), message("d"))
			return err
		})
		conn = s.Greet()
		conn.Open(1)
		r := conn.Run()
		require.Equal(t, "[1:0+1]", numbers(t, r))
		conn.Ack(r, 5)
		require.NoError(t, done())
	})
}

// The first attempts of a and b may still arrive, in that order. Under a new number, b would then be stored twice, or
// be stored although it was refused.
func TestNumberingDoesNotRenumberABatchWhoseFirstAttemptMayArrive(t *testing.T) {
	for _, refusal := range []protocol.Code{protocol.ReadOnly, protocol.Quota} {
		t.Run(refusal.Name(), func(t *testing.T) { testRefusalBeforeAResentBatch(t, refusal) })
	}
}

func testRefusalBeforeAResentBatch(t *testing.T, refusal protocol.Code) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, _, _, _ := numbered(t, s, l, []string{"a", "b"})
		conn.Drop()
		conn = s.Greet()
		conn.Open(1)
		a, b := conn.Run(), conn.Run()
		conn.RefuseRun(a, &protocol.Error{Code: refusal})
		conn.RefuseRun(b, outOfSequence(0, 1))
		l.await(t, 2)
		require.ErrorIs(t, l.errs["a"], protocol.UnknownOutcome)
		failed, ok := errors.AsType[*client.DeliveryError](l.errs["b"])
		require.True(t, ok)
		require.True(t, failed.Sent)
		require.NotErrorIs(t, failed, context.DeadlineExceeded, "it was sent again")
	})
}

// TestNumberingResendsAnAbandonedBatchBeforeLaterOnes: b may be in the log, and so may c behind it. c can
// only be sent again behind b, though the time of b is over.
func TestNumberingResendsAnAbandonedBatchBeforeLaterOnes(t *testing.T) {
	for name, silent := range map[string]bool{"over when it is lost": false, "over while it is in flight": true} {
		runSubtest(t, name, func(t *testing.T) { outliveWhatFollows(t, silent) })
	}
}

func outliveWhatFollows(t *testing.T, silent bool) {
	s, l := knowing(t), newLedger()
	conn, _, p, runs := numbered(t, s, l, []string{"a", "b"}, client.DeliveryTimeout(4*time.Second))
	conn.Ack(runs[0], 0)
	l.await(t, 1)
	testenv.Sleep(2 * time.Second) // c times out this much later than b
	require.NoError(t, p.Async(large("c"), l.of("c")))
	require.Equal(t, "[0:2+1]", numbers(t, conn.Run()))
	if silent {
		l.await(t, 1)
	}
	conn.Drop()
	conn = s.Accept() // and no answer to HELLO until b is over
	if !silent {
		l.await(t, 1)
	}
	require.ErrorIs(t, l.errs["b"], protocol.UnknownOutcome)
	conn.Reply(conn.Request(protocol.OpHello), &s.Hello)
	conn.Open(1)
	b := conn.Run()
	require.Equal(t, "[0:1+1]", numbers(t, b))
	conn.Ack(b, 1)
	r := conn.Run()
	require.Equal(t, "[0:2+1]", numbers(t, r))
	conn.Ack(r, 2)
	l.await(t, 1)
}

// TestNumberingRestartsWhenTheBrokerForgotTheProducer: what it certainly does not have is numbered anew, without an
// error; of what was sent before nobody can tell.
func TestNumberingRestartsWhenTheBrokerForgotTheProducer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, _, p, runs := numbered(t, s, l, []string{"a"})
		conn.Ack(runs[0], 0)
		l.await(t, 1)
		require.NoError(t, p.Async(message("b"), l.of("b")))
		r := conn.Run()
		require.Equal(t, "[0:1+1]", numbers(t, r))
		conn.RefuseRun(r, outOfSequence(0, 1))
		r = conn.Run()
		require.Equal(t, "[1:0+1]", numbers(t, r))
		conn.Ack(r, 1)
		l.await(t, 1)
		require.NoError(t, l.errs["b"])

		require.NoError(t, p.Async(message("c"), l.of("c")))
		require.Equal(t, "[1:1+1]", numbers(t, conn.Run()))
		conn.Drop()
		conn = s.Greet()
		conn.Open(1)
		conn.RefuseRun(conn.Run(), outOfSequence(0, 1))
		l.await(t, 1)
		require.ErrorIs(t, l.errs["c"], protocol.UnknownOutcome)
		var why *protocol.Error
		require.ErrorAs(t, l.errs["c"], &why)
		require.Equal(t, protocol.OutOfSequence, why.Code)
		require.EqualValues(t, 1, why.Actual)
		require.NoError(t, p.Async(message("d"), l.of("d")))
		r = conn.Run()
		require.Equal(t, "[2:0+1]", numbers(t, r))
		conn.Ack(r, 2)
		l.await(t, 1)
	})
}

// TestNumberingSurvivesADisconnectBetweenRefusals: what was sent behind a run that was refused is not there either.
func TestNumberingSurvivesADisconnectBetweenRefusals(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, c, _, runs := numbered(t, s, l, []string{"a", "b", "c"})
		conn.Ack(runs[0], 0)
		conn.RefuseRun(runs[1], outOfSequence(0, 1)) // the broker forgot the producer
		settle(t, conn, c)
		conn.Drop()
		conn = s.Greet()
		conn.Open(1)
		for i, want := range []string{"b", "c"} {
			r := conn.Run()
			require.Equal(t, fmt.Sprintf("[1:%d+1]", i), numbers(t, r))
			require.Equal(t, []string{want}, names(r))
			conn.Ack(r, uint64(1+i))
		}
		l.await(t, 3)
		require.NoError(t, errors.Join(l.errs["b"], l.errs["c"]))
	})
}

// TestNumberingRestartsAfterALostSuffix: a and b were acknowledged and are gone; c, which was sent behind them
// twice, is not there for certain.
func TestNumberingRestartsAfterALostSuffix(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, _, _, runs := numbered(t, s, l, []string{"a", "b", "c"})
		conn.Ack(runs[0], 0)
		conn.Ack(runs[1], 1)
		l.await(t, 2)
		conn.Drop()
		conn = s.Greet()
		conn.Open(1)
		conn.RefuseRun(conn.Run(), outOfSequence(1, 2))
		r := conn.Run()
		require.Equal(t, "[1:0+1]", numbers(t, r))
		conn.Ack(r, 1)
		l.await(t, 1)
		require.NoError(t, l.errs["c"])
	})
}

// Guarantee: a newer producer of the same name fences the older one.
func TestProducerStopsWhenFenced(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, c := dial(t, s)
		p := producer(t, c, client.ProducerName("billing"), client.BatchBytes(64<<10))
		require.NoError(t, p.Async(large("a"), l.of("a")))
		conn.Open(1)
		r := conn.Request(protocol.OpProducerInit)
		var m protocol.ProducerInit
		require.NoError(t, m.Decode(r.Payload))
		require.NotZero(t, m.ProducerID)
		require.Zero(t, m.Epoch)
		conn.Reply(r, &protocol.ProducerInitReply{ProducerID: m.ProducerID, Epoch: 9})
		a := conn.Run()
		require.Equal(t, "[9:0+1]", numbers(t, a))
		require.NoError(t, p.Async(large("b"), l.of("b")))
		conn.Run()
		require.NoError(t, p.Async(client.Message{Topic: "u", Value: []byte("c")}, l.of("c")))
		conn.Request(protocol.OpOpen)
		conn.RefuseRun(a, &protocol.Error{Code: protocol.Fenced, Epoch: 10})
		l.await(t, 2) // b is in flight
		require.ErrorIs(t, l.errs["a"], protocol.Fenced)
		require.ErrorIs(t, l.errs["c"], protocol.Fenced)
		_, err := p.Send(context.Background(), message("d"))
		require.ErrorIs(t, err, protocol.Fenced)
		var why *protocol.Error
		require.ErrorAs(t, err, &why)
		require.EqualValues(t, 10, why.Epoch)
		var b client.Batch
		require.NoError(t, b.Add(nil, []byte("e")))
		require.ErrorIs(t, p.AsyncBatch("new", 3, &b, nil), protocol.Fenced)
		conn.Drop()
		s.Greet()
		require.Error(t, p.Close(func() context.Context { ctx, cancel := context.WithCancel(context.Background()); cancel(); return ctx }()))
		l.await(t, 1)
		require.ErrorIs(t, l.errs["b"], protocol.UnknownOutcome)
	})
}

// TestProducerNameRequestsAHigherEpoch, so that a newer one of its name is not fenced by it.
func TestProducerNameRequestsAHigherEpoch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, l := knowing(t), newLedger()
		conn, c := dial(t, s)
		p := producer(t, c, client.ProducerName("billing"))
		require.NoError(t, p.Async(message("a"), l.of("a")))
		conn.Open(1)
		r := conn.Request(protocol.OpProducerInit)
		var m protocol.ProducerInit
		require.NoError(t, m.Decode(r.Payload))
		conn.Reply(r, &protocol.ProducerInitReply{ProducerID: m.ProducerID, Epoch: 3})
		conn.Ack(conn.Run(), 0)
		l.await(t, 1)
		require.NoError(t, p.Async(message("b"), l.of("b")))
		conn.RefuseRun(conn.Run(), outOfSequence(0, 1))
		require.NotZero(t, m.Claim)
		begin(t, conn, protocol.ProducerInit{ProducerID: m.ProducerID, Epoch: 3, Claim: m.Claim}, 4)
		run := conn.Run()
		require.Equal(t, "[4:0+1]", numbers(t, run))
		conn.Ack(run, 0)
		l.await(t, 1)
		require.NoError(t, l.errs["b"])
	})
}

func TestNumberingIsOffWhereItIsUseless(t *testing.T) {
	for name, o := range map[string]client.ProducerOption{"unnumbered": client.Unnumbered(), "no retry": client.NoRetry()} {
		runSubtest(t, name, func(t *testing.T) {
			s, l := knowing(t), newLedger()
			conn, c := dial(t, s)
			p := producer(t, c, o)
			require.NoError(t, p.Async(message("a"), l.of("a")))
			conn.Open(1)
			r := conn.Run()
			require.Equal(t, "-", numbers(t, r))
			conn.Ack(r, 0)
			var b client.Batch
			require.NoError(t, b.Add(nil, []byte("v")))
			require.NoError(t, p.AsyncBatch("t", 0, &b, l.of("b")))
			r = conn.Run()
			require.Equal(t, "-", numbers(t, r))
			conn.Ack(r, 1)
			l.await(t, 2)
		})
	}
}

func TestProducerNameNeedsNumberedBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		for _, o := range []client.ProducerOption{client.Unnumbered(), client.NoRetry(), client.Durable(protocol.LevelNone), client.ProducerName("")} {
			_, err := c.NewProducer(client.ProducerName("n"), o)
			require.Error(t, err)
		}
	})
}
