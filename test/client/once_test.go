package client_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// scissors cut every connection of a client after some bytes: on their way to the broker, in the middle
// of a frame mostly, or on their way back, so that the broker did what it was told and the client does
// not know.
type scissors struct {
	b    *brokertest.Broker
	rnd  *rand.Rand   // of the client's dialer, which is never at work twice at a time
	off  atomic.Bool  // cut nothing any more
	cuts atomic.Int64 // connections made anew
}

func newScissors(b *brokertest.Broker) *scissors {
	return &scissors{b: b, rnd: rand.New(rand.NewPCG(7, 7))}
}

// client connects through s. Its backoff is short because besides keeps publishing during every pause.
func (s *scissors) client() *client.Client {
	return s.b.Client(client.Dialer(s.dial), client.Backoff(time.Millisecond, 10*time.Millisecond))
}

func (s *scissors) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	s.cuts.Add(1)
	switch {
	case s.off.Load():
	case s.rnd.IntN(2) == 0:
		s.b.DropConnAfter(100 + s.rnd.IntN(30_000))
	default:
		s.b.DropAnswersAfter(200 + s.rnd.IntN(500))
	}
	return s.b.Dial(ctx, network, addr)
}

// placed is where a message was acknowledged.
type placed struct {
	ack   client.Ack
	calls int
	err   error
}

// outcomes collects what callbacks say.
type outcomes struct {
	mu   sync.Mutex
	list []placed
}

func (o *outcomes) of(i int) func(client.Ack, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.list = append(o.list, placed{})
	return func(a client.Ack, err error) {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.list[i].ack, o.list[i].err = a, err
		o.list[i].calls++
	}
}

// require checks that every message was acknowledged, once, and is where its Ack says, that none is
// twice in the log, and that those of a partition are in the order in which they were given. It tells
// how many an earlier attempt had appended.
func (o *outcomes) require(t *testing.T, c *client.Client, topic string) (duplicates int) {
	t.Helper()
	type place struct {
		partition uint32
		offset    uint64
	}
	at := map[place]int{}
	for i, p := range o.list {
		if p.calls != 1 || p.err != nil {
			require.FailNow(t, "a message's callback", "message %d: %d calls, %v", i, p.calls, p.err)
		}
		at[place{p.ack.Partition, p.ack.Offset}] = i
		if p.ack.Duplicate {
			duplicates++
		}
	}
	found, last := 0, map[uint32]int{}
	for rec, err := range c.Read(within(t), topic, client.Until(protocol.End)) {
		require.NoError(t, err)
		if string(rec.Key) == "other" {
			continue
		}
		var i int
		_, err := fmt.Sscan(string(rec.Value), &i)
		require.NoError(t, err)
		if before, ok := last[rec.Partition]; ok && i <= before || at[place{rec.Partition, rec.Offset}] != i {
			require.FailNow(t, "twice, out of order, or not where its Ack says", "%d/%d is message %d, behind %d", rec.Partition, rec.Offset, i, before)
		}
		last[rec.Partition] = i
		found++
	}
	require.Equal(t, len(o.list), found)
	return duplicates
}

// besides publishes to the same partitions until the test says that it is enough, so that the batches
// of nobody lie one behind the other.
func besides(t *testing.T, c *client.Client, partitions uint32) (enough func()) {
	p := producer(t, c)
	var wg sync.WaitGroup
	var over atomic.Bool
	wg.Go(func() {
		for n := uint32(0); !over.Load(); n++ {
			_, err := p.Send(within(t), client.Message{Topic: "t", Partition: client.Partition(n % partitions), Key: []byte("other"), Value: []byte("x")})
			assert.NoError(t, err)
			<-time.After(2 * time.Millisecond) // virtual time stands still while a goroutine is busy
		}
	})
	return func() {
		over.Store(true)
		wg.Wait()
	}
}

// TestIdempotenceStoresMessagesOnceAcrossDisconnects publishes over connections that are cut again and again, at
// any byte, before and after the broker has appended, and over restarts of the broker, clean ones and
// such that find what a killed process left.
func TestIdempotenceStoresMessagesOnceAcrossDisconnects(t *testing.T) {
	for _, level := range []protocol.Level{protocol.LevelWritten, protocol.LevelDurable} {
		runSubtest(t, level.String(), func(t *testing.T) {
			b := testenv.Start(t)
			s := newScissors(b)
			clients := []*client.Client{b.Client(onMemnet), s.client()}
			_, err := clients[0].CreateTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}, {ID: protocol.SettingDurability, Value: uint64(level)}}, false)
			require.NoError(t, err)
			enough := besides(t, clients[0], 2)
			var o outcomes
			p := producer(t, clients[1], client.BatchRecords(9), client.MaxBuffered(400, 1<<20))
			restarts := []int64{15, 25, 35}
			for i := 0; s.cuts.Load() < 45; i++ {
				m := client.Message{Topic: "t", Partition: client.Partition(uint32(i % 2)), Value: fmt.Appendf(nil, "%d %0100d", i, i)}
				if i%100 == 3 {
					m.Lane = client.High // another frame, and another way through the broker
				}
				require.NoError(t, p.Async(m, o.of(i)))
				if len(restarts) > 0 && s.cuts.Load() > restarts[0] {
					b.Restart(len(restarts) == 2)
					restarts = restarts[1:]
				}
			}
			s.off.Store(true)
			require.NoError(t, p.Close(within(t)))
			enough()
			duplicates := o.require(t, clients[0], "t")
			t.Logf("%d messages, %d of them answered with where they were", len(o.list), duplicates)
			require.Positive(t, duplicates)
		})
	}
}

// TestIdempotenceStoresDelayedMessagesOnceAcrossDisconnects: each has one ticket.
func TestIdempotenceStoresDelayedMessagesOnceAcrossDisconnects(t *testing.T) {
	for _, share := range []bool{false, true} {
		runSubtest(t, fmt.Sprint("share ", share), func(t *testing.T) {
			b := testenv.Start(t)
			s := newScissors(b)
			clients := []*client.Client{b.Client(onMemnet), s.client()}
			enough := besides(t, clients[0], 1)
			var o outcomes
			opts := []client.ProducerOption{client.MaxBuffered(200, 1<<20)}
			if share {
				opts = append(opts, client.ShareTickets(), client.BatchRecords(7))
			}
			p := producer(t, clients[1], opts...)
			due, restarted := time.Now().Add(time.Hour), false
			for i := 0; s.cuts.Load() < 25; i++ {
				require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(0), Value: fmt.Appendf(nil, "%d %0100d", i, i), DeliverAt: due}, o.of(i)))
				if !restarted && s.cuts.Load() > 10 {
					b.Restart(false)
					restarted = true
				}
			}
			s.off.Store(true)
			require.NoError(t, p.Close(within(t)))
			enough()
			tickets, duplicates := map[uint64]uint64{}, 0
			var order []uint64
			for i, m := range o.list {
				if m.calls != 1 || m.err != nil {
					require.FailNow(t, "a message's callback", "message %d: %d calls, %v", i, m.calls, m.err)
				}
				if tickets[m.ack.Ticket]++; tickets[m.ack.Ticket] == 1 {
					order = append(order, m.ack.Ticket)
				}
				if m.ack.Duplicate {
					duplicates++
				}
			}
			require.True(t, slices.IsSorted(order))
			var found []uint64
			records := uint64(0)
			for it, err := range clients[0].Scheduled(within(t), "t", 0, client.ScheduleFilter{}) {
				require.NoError(t, err)
				found = append(found, it.Index)
				require.EqualValues(t, tickets[it.Index], it.Records)
				records += uint64(it.Records)
			}
			require.Equal(t, order, found)
			require.EqualValues(t, len(o.list), records)
			t.Logf("%d messages, %d of them answered with the tickets that they had", len(o.list), duplicates)
			require.Positive(t, duplicates)
		})
	}
}

// Guarantee: a newer producer of the same name fences the older one.
func TestProducerNameFencesTheOlderProducer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		ctx := within(t)
		clients := []*client.Client{b.Client(), b.Client()}
		older := producer(t, clients[0], client.ProducerName("billing"))
		_, err := older.Send(ctx, message("a"))
		require.NoError(t, err)
		b.Restart(false)
		_, err = older.Send(ctx, message("b"))
		require.NoError(t, err, "a restart fences nobody")
		newer := producer(t, clients[1], client.ProducerName("billing"))
		other := producer(t, clients[1], client.ProducerName("audit"))
		ack, err := newer.Send(ctx, message("c"))
		require.NoError(t, err)
		require.EqualValues(t, 2, ack.Offset)
		b.Restart(false)
		_, err = other.Send(ctx, message("d"))
		require.NoError(t, err)
		_, err = older.Send(ctx, message("e"))
		require.ErrorIs(t, err, protocol.Fenced)
		_, err = older.Send(ctx, client.Message{Topic: "elsewhere", Value: []byte("f")})
		require.ErrorIs(t, err, protocol.Fenced, "it is over in every partition")
		_, err = newer.Send(ctx, message("g"))
		require.NoError(t, err)
		require.Equal(t, []string{"a", "b", "c", "d", "g"}, valuesOf(t, clients[1], "t"))
	})
}

func valuesOf(t *testing.T, c *client.Client, topic string) (values []string) {
	t.Helper()
	for rec, err := range c.Read(within(t), topic, client.Until(protocol.End)) {
		require.NoError(t, err)
		values = append(values, string(rec.Value))
	}
	return values
}

// TestIdempotenceRestartsInARecreatedTopic, and its messages come through, the first one as well, which
// meets the handle of the topic that is gone.
func TestIdempotenceRestartsInARecreatedTopic(t *testing.T) {
	for name, opts := range map[string][]client.ProducerOption{"no name": nil, "named": {client.ProducerName("billing")}} {
		runSubtest(t, name, func(t *testing.T) {
			c := open(t, testenv.Start(t).Addr())
			p := producer(t, c, opts...)
			for i := range 3 {
				for j := range 3 {
					ack, err := p.Send(within(t), message(fmt.Sprint(i, j)))
					require.NoError(t, err)
					require.EqualValues(t, j, ack.Offset)
				}
				require.NoError(t, c.DeleteTopic(within(t), "t"))
				_, err := c.CreateTopic(within(t), "t", nil, false)
				require.NoError(t, err)
			}
		})
	}
}

// TestIdempotenceContinuesAfterAnUnknownOutcome on the real broker: what was given up is there at most
// once, and what follows is there once.
func TestIdempotenceContinuesAfterAnUnknownOutcome(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		p := producer(t, c)
		_, err := p.Send(within(t), message("a"))
		require.NoError(t, err)
		b.Stop()
		for i := range 10 {
			_, err := p.Send(within(t), message(fmt.Sprint("lost", i)))
			require.Error(t, err)
		}
		b.Restart(true)
		_, err = p.Send(within(t), message("z"))
		require.NoError(t, err)
		require.Equal(t, []string{"a", "z"}, valuesOf(t, c, "t"))
	})
}
