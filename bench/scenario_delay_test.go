package bench

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// smallDelay is a shape that takes a part of a second.
func smallDelay() DelayShape {
	s := small()
	s.Messages, s.Clients, s.Batch = 300, 1, 1
	return DelayShape{Shape: s, Delay: 150 * time.Millisecond, Spread: 100 * time.Millisecond}
}

func TestDelayReceivesEveryMessageAndNoneEarly(t *testing.T) {
	for name, stream := range map[string]bool{"queue": false, "stream": true} {
		runSubtest(t, name, func(t *testing.T) {
			b := testenv.Start(t)
			d := smallDelay()
			d.Stream = stream
			run, err := (&Bench{Addr: b.Addr(), Client: overMemnet}).Delay(t.Context(), d)
			require.NoError(t, err)
			require.Zero(t, run.Verify)
			require.Equal(t, d.Messages, run.Acked)
			require.Equal(t, d.Messages, run.Latency.Count())
			require.Zero(t, run.Delay.Early)
			require.Zero(t, run.Delay.WaitingAtTheEnd)
			require.Equal(t, name, run.Delay.By)
			require.Len(t, run.Phases, 2)
			require.Equal(t, int64(d.Messages), run.Counters["schedule_messages"])
			require.Equal(t, stream, run.Queue == nil)
			require.Empty(t, topics(t, b.Addr(), overMemnet...))
		})
	}
}

// The tamperer takes the due time out of the only frame: the broker delivers it at once.
func TestDelayDetectsAnEarlyMessage(t *testing.T) {
	for name, stream := range map[string]bool{"queue": false, "stream": true} {
		runSubtest(t, name, func(t *testing.T) {
			b := testenv.Start(t)
			p := startTamperer(t, memnet.Listen, b, func(v [][]byte) [][]byte { return v })
			d := smallDelay()
			d.Messages, d.Delay, d.Partitions, d.Stream = 1, time.Hour, 1, stream
			run, err := (&Bench{Addr: p.l.Addr().String(), Client: overMemnet}).Delay(t.Context(), d)
			require.NoError(t, err)
			require.Equal(t, Verify{Early: 1}, run.Verify)
			require.Equal(t, uint64(1), run.Delay.Early)
			require.Equal(t, uint64(1), run.Delay.SentLate, "it has no ticket")
			require.Positive(t, run.Delay.EarliestUS)
		})
	}
}

func TestLatenessCountsEarlyLostAndDuplicatedMessages(t *testing.T) {
	d := smallDelay()
	d.Messages, d.Spread = 4, 4*time.Second
	payloads, err := NewPayloads(1, d.Size)
	require.NoError(t, err)
	first := time.Unix(1000, 0)
	l, err := newLateness(payloads, &d, first)
	require.NoError(t, err)
	require.Equal(t, first.Add(3*time.Second), l.end())
	value := make([]byte, d.Size)
	come := func(seq uint64, after time.Duration) {
		payloads.Fill(value, 0, seq)
		l.receive(l.due(seq)+int64(after), 0, value)
	}
	come(2, 7*time.Millisecond)
	come(0, -3*time.Microsecond)
	come(0, 5*time.Millisecond)
	come(3, 0)
	v, disorder, err := l.verdict()
	require.NoError(t, err)
	require.Equal(t, Verify{Lost: 1, Duplicated: 1, Early: 1}, v, "message 1 did not come")
	require.Equal(t, uint64(1), disorder)
	require.Equal(t, 3*time.Microsecond, l.most)
	require.Equal(t, uint64(4), l.late.Count())
	require.Equal(t, 7*time.Millisecond, time.Duration(l.late.Max()))
	require.Equal(t, first.Add(3*time.Second).UnixNano(), l.last)
}

// Every live message is counted either before or during the burst.
func TestBurstTimesLiveTrafficBeforeAndDuring(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t)
	d := smallDelay()
	d.LiveRate = 2000
	run, err := (&Bench{Addr: b.Addr()}).Burst(t.Context(), d)
	require.NoError(t, err)
	require.Zero(t, run.Verify)
	require.Equal(t, d.Messages, run.Acked)
	require.Zero(t, run.Delay.Early)
	require.Zero(t, run.Delay.SpreadSeconds, "all are due at once")
	require.Equal(t, run.Latencies["live_"+latencyLate].Count(), run.Burst.NBefore+run.Burst.NDuring)
	require.Equal(t, run.Burst.NBefore > 0 && run.Burst.NDuring > 0, run.Burst.Ratio > 0)
	require.Empty(t, topics(t, b.Addr()), "that of the live traffic is deleted, too")
}

func TestPendingMessagesOutliveRestarts(t *testing.T) {
	b := startBroker(t)
	bench := &Bench{Addr: b.Addr(), Rest: time.Millisecond}
	d := smallDelay()
	d.Delay = 24 * time.Hour
	run, err := bench.Pending(t.Context(), d, b)
	require.NoError(t, err)
	require.Zero(t, run.Verify)
	require.Equal(t, d.Messages, run.Acked)
	require.Equal(t, d.Messages, run.Delay.WaitingAtTheEnd)
	require.Zero(t, run.Delay.SentLate)
	require.Positive(t, run.Pending.After)
	require.Positive(t, run.Pending.StoppedRSS)
	require.Positive(t, run.Pending.AfterKill)
	require.Positive(t, run.Pending.AfterStop)
	require.Equal(t, b.Addr(), bench.Addr, "the bench goes on with the new process")
	require.Empty(t, topics(t, b.Addr()))
}

func TestPendingDetectsLossAndDuplicationAfterRestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		d := smallDelay()
		payloads, err := NewPayloads(d.Seed, d.Size)
		require.NoError(t, err)
		s, err := (&Bench{Addr: b.Addr(), Client: overMemnet}).set(t.Context(), ScenarioPending, d.Shape, true)
		require.NoError(t, err)
		defer func() { require.NoError(t, s.strike(t.Context(), nil)) }()
		due := time.Now().Add(time.Hour).UnixNano()
		done, err := s.schedule(t.Context(), payloads, 5, func(uint64) int64 { return due })
		require.NoError(t, err)
		require.Equal(t, uint64(5), done.tickets)
		for acked, want := range map[uint64]Verify{5: {}, 7: {Lost: 2}, 4: {Duplicated: 1}} {
			run := &Run{Acked: acked, Delay: &DelayReport{}}
			require.NoError(t, s.holds(t.Context(), run))
			require.Equal(t, want, run.Verify)
			require.Equal(t, uint64(5), run.Delay.WaitingAtTheEnd)
		}
	})
}

func TestPendingNeedsAChild(t *testing.T) {
	_, err := (&Bench{Addr: "127.0.0.1:1"}).Pending(t.Context(), smallDelay(), nil)
	require.ErrorContains(t, err, "not a child")
}

func TestRestartedBrokerHasItsData(t *testing.T) {
	b := startBroker(t)
	shape := small()
	shape.Topic = "kept"
	run, err := (&Bench{Addr: b.Addr()}).Produce(t.Context(), shape)
	require.NoError(t, err)
	for _, clean := range []bool{true, false} {
		before := b.PID()
		_, up, err := b.Restart(t.Context(), clean)
		require.NoError(t, err)
		require.Positive(t, up)
		require.NotEqual(t, before, b.PID())
		read, err := (&Bench{Addr: b.Addr()}).Consume(t.Context(), Shape{Topic: "kept", Size: shape.Size, Seed: shape.Seed, Clients: 1, Batch: 1, Partitions: 2}, run.Spans)
		require.NoError(t, err)
		require.Zero(t, read.Verify)
	}
}

func TestDelayShapesOutOfBoundsAreRefused(t *testing.T) {
	for name, change := range map[string]func(*DelayShape){
		"delay":     func(d *DelayShape) { d.Delay = -1 },
		"too far":   func(d *DelayShape) { d.Delay = protocol.MaxDelay + 1 },
		"spread":    func(d *DelayShape) { d.Spread = protocol.MaxDelay },
		"live rate": func(d *DelayShape) { d.LiveRate = -1 },
		"level":     func(d *DelayShape) { d.Level = protocol.LevelNone },
		"topic":     func(d *DelayShape) { d.Topic = "mine" },
		"size":      func(d *DelayShape) { d.Size = 1 },
	} {
		t.Run(name, func(t *testing.T) {
			d := smallDelay()
			require.NoError(t, d.Validate())
			change(&d)
			require.ErrorIs(t, d.Validate(), ErrOutOfRange)
			_, err := (&Bench{Addr: "127.0.0.1:1"}).Delay(t.Context(), d)
			require.ErrorIs(t, err, ErrOutOfRange)
		})
	}
}
