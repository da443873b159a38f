package client_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// allocated is how many bytes were ever allocated.
func allocated() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.TotalAlloc
}

// Reported elsewhere (sarama#2121, sarama#784): Close blocks or drops messages.
func TestCloseDeliversMessagesWithoutCallbacks(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		p := producer(t, c, client.Linger(time.Minute))
		for range 1000 {
			require.NoError(t, p.Async(message("v"), nil))
		}
		require.NoError(t, p.Close(within(t)))
		require.Equal(t, uint64(1000), recordsIn(t, c, "t"))
		require.ErrorIs(t, p.Async(message("late"), nil), client.ErrClosed)
		_, err := p.Send(within(t), message("late"))
		require.ErrorIs(t, err, client.ErrClosed)
		require.NoError(t, p.Close(within(t)))
		require.NoError(t, c.Close())
		require.NoError(t, c.Close())
		_, err = c.Ping(within(t))
		require.ErrorIs(t, err, client.ErrClosed)
	})
}

// Reported elsewhere (sarama#2121, sarama#784): Close blocks or drops messages.
func TestCloseWithAStoppedBrokerResolvesEverythingOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p, l := producer(t, c, client.MaxInFlight(1)), newLedger()
		require.NoError(t, p.Async(message("sent"), l.of("sent")))
		conn.Open(1)
		sent := conn.Run()
		for i := range 10_000 {
			require.NoError(t, p.Async(message("queued"), l.of(fmt.Sprint(i))))
		}
		require.NoError(t, p.Async(client.Message{Topic: "other"}, l.of("waiting"))) // its OPEN stays unanswered
		ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
		defer cancel()
		err := p.Close(ctx)
		require.Len(t, l.order, 10_002, "all callbacks have returned")
		l.await(t, 10_002)
		var left *client.UndeliveredError
		require.ErrorAs(t, err, &left)
		require.Equal(t, 10_001, left.NotSent)
		require.Equal(t, 1, left.Unknown)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, l.errs["sent"], protocol.UnknownOutcome)
		require.ErrorIs(t, l.errs["9999"], client.ErrClosed)
		require.NotErrorIs(t, l.errs["9999"], protocol.UnknownOutcome)
		require.ErrorIs(t, l.errs["waiting"], client.ErrClosed)
		n, bytes := p.Buffered()
		require.Zero(t, n+bytes)
		require.Equal(t, err, p.Close(context.Background()))
		conn.Ack(sent, 0) // too late for anybody, and no harm
		require.NoError(t, c.Close())
	})
}

func TestCloseUnblocksSendersWaitingForRoom(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p := producer(t, c, client.MaxBuffered(1, 1<<20), client.DeliveryTimeout(time.Hour))
		require.NoError(t, p.Async(message("a"), nil))
		conn.Open(1)
		a := conn.Run()
		refused := make(chan error, 2)
		go func() { refused <- p.Async(message("b"), nil) }()
		go func() {
			_, err := p.Send(context.Background(), message("c"))
			refused <- err
		}()
		closed := make(chan error, 1)
		go func() { closed <- p.Close(context.Background()) }()
		require.ErrorIs(t, <-refused, client.ErrClosed)
		require.ErrorIs(t, <-refused, client.ErrClosed)
		conn.Ack(a, 0)
		require.NoError(t, <-closed)
	})
}

func TestCloseOfTheClientResolvesBufferedMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p, l := producer(t, c), newLedger()
		require.NoError(t, p.Async(message("sent"), l.of("sent")))
		conn.Open(1)
		conn.Run()
		queued := message("queued")
		queued.Topic = "unopened" // its OPEN is never answered, so it cannot be sent
		require.NoError(t, p.Async(queued, l.of("queued")))
		synctest.Wait()
		var left *client.UndeliveredError
		require.ErrorAs(t, c.Close(), &left)
		require.Equal(t, 1, left.NotSent)
		require.Equal(t, 1, left.Unknown)
		l.await(t, 2)
		require.ErrorIs(t, p.Async(message("late"), nil), client.ErrClosed)
		_, err := c.NewProducer()
		require.ErrorIs(t, err, client.ErrClosed)
		_, err = c.Ping(context.Background())
		require.ErrorIs(t, err, client.ErrClosed)
		_, err = c.Stats(context.Background())
		require.ErrorIs(t, err, client.ErrClosed)
		_, err = c.Offsets(context.Background(), "t", protocol.End)
		require.ErrorIs(t, err, client.ErrClosed)
		require.ErrorIs(t, c.CommitGroup(context.Background(), "g", "t", map[uint32]uint64{0: 0}), client.ErrClosed)
		require.ErrorIs(t, collect(c.Groups(context.Background()))().err, client.ErrClosed)
	})
}

func TestCloseWhileDisconnectedReturns(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s, client.Backoff(time.Hour, time.Hour))
		s.Stop()
		conn.Drop()
		require.NoError(t, c.Close())
	})
}

func TestProducerReportsFailuresWithoutACallback(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		p := producer(t, c)
		flush := func() error {
			done := make(chan error, 1)
			go func() { done <- p.Flush(context.Background()) }()
			conn.RefuseRun(conn.Run(), &protocol.Error{Code: protocol.ReadOnly})
			return <-done
		}
		require.NoError(t, p.Async(message("a"), nil))
		conn.Open(1)
		require.ErrorIs(t, flush(), protocol.ReadOnly)
		require.NoError(t, p.Flush(within(t)), "it is said once")
		require.NoError(t, p.Async(message("a"), nil))
		conn.RefuseRun(conn.Run(), &protocol.Error{Code: protocol.ReadOnly})
		var left *client.UndeliveredError
		require.ErrorAs(t, p.Close(within(t)), &left)
		require.Equal(t, 1, left.Refused)
	})
}

// Guarantee: a producer stores each message once and in order, and reports its outcome.
func TestCloseDuringConcurrentAsyncCallsEachCallbackOnce(t *testing.T) {
	for round := range 10 {
		runSubtest(t, fmt.Sprint(round), func(t *testing.T) {
			b := testenv.Start(t)
			c := open(t, b.Addr())
			topicOf(t, c, 3)
			p := producer(t, c, client.MaxBuffered(500, 1<<20))
			var taken, told, acked atomic.Int64
			var wg sync.WaitGroup
			start, enough := make(chan struct{}), make(chan struct{})
			for range 100 {
				wg.Go(func() {
					<-start
					for {
						err := p.Async(message("v"), func(_ client.Ack, err error) {
							told.Add(1)
							if err == nil && acked.Add(1) == int64(100*round+1) {
								close(enough)
							}
						})
						if err != nil {
							require.ErrorIs(t, err, client.ErrClosed)
							return
						}
						taken.Add(1)
					}
				})
			}
			close(start)
			<-enough
			if round%2 == 1 {
				b.DropConnections()
			}
			require.NoError(t, p.Close(within(t)))
			wg.Wait()
			require.Equal(t, taken.Load(), told.Load())
			require.Equal(t, taken.Load(), acked.Load())
			require.Equal(t, uint64(acked.Load()), recordsIn(t, c, "t"))
			require.NoError(t, c.Close())
		})
	}
}

// TestBufferLosesNoSpaceToCancelledSends: senders queue up for room in a small buffer, give up
// at random, and the connection comes and goes. Nothing hangs, and no room is lost.
func TestBufferLosesNoSpaceToCancelledSends(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		p := producer(t, c, client.MaxBuffered(10, 1<<20))
		var wg sync.WaitGroup
		var acked atomic.Int64
		for g := range 100 {
			rnd := rand.New(rand.NewPCG(1, uint64(g)))
			wg.Go(func() {
				for range 50 {
					ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rnd.IntN(300))*time.Microsecond)
					if rnd.IntN(4) == 0 {
						ctx = context.Background()
					}
					_, err := p.Send(ctx, message("v"))
					cancel()
					if err == nil {
						acked.Add(1)
					} else {
						require.ErrorIs(t, err, context.DeadlineExceeded)
					}
					if rnd.IntN(200) == 0 {
						b.DropConnections()
					}
				}
			})
		}
		wg.Wait()
		require.NoError(t, p.Flush(within(t)))
		n, bytes := p.Buffered()
		require.Zero(t, n)
		require.Zero(t, bytes)
		require.NoError(t, p.Close(within(t)))
		require.GreaterOrEqual(t, recordsIn(t, c, "t"), uint64(acked.Load()))
	})
}

func TestAsyncAllocatesNothingPerRecord(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		c := sink(t, 1)
		p := producer(t, c, client.MaxBuffered(1<<20, 4<<20))
		msg := client.Message{Topic: "t", Key: []byte("key"), Value: make([]byte, 100), Headers: []client.Header{{Name: "n", Value: []byte("v")}}}
		var told atomic.Int64
		done := func(client.Ack, error) { told.Add(1) }
		const records = 20_000
		round := func() {
			for range records {
				if err := p.Async(msg, done); err != nil {
					t.Fatal(err)
				}
			}
			if err := p.Flush(context.Background()); err != nil {
				t.Fatal(err)
			}
		}
		round()
		require.Less(t, testing.AllocsPerRun(5, round), float64(records)/100)
	})
}

func TestAsyncBatchAllocatesNothingPerRecord(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		c := sink(t, 1)
		p := producer(t, c, client.MaxBuffered(1<<20, 4<<20))
		var b client.Batch
		value := make([]byte, 100)
		const batches, records = 100, 200
		round := func() {
			for range batches {
				for range records {
					if err := b.Add(nil, value); err != nil {
						t.Fatal(err)
					}
				}
				if err := p.AsyncBatch("t", 0, &b, nil); err != nil {
					t.Fatal(err)
				}
			}
			if err := p.Flush(context.Background()); err != nil {
				t.Fatal(err)
			}
		}
		round()
		require.Less(t, testing.AllocsPerRun(5, round), float64(batches*records)/100)
	})
}

func TestProducerPartitionsShareSpareBatches(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		const partitions, size = 100, 40 << 10
		c := sink(t, partitions)
		p := producer(t, c)
		held := func(value []byte) int64 {
			for n := range uint32(partitions) {
				_, err := p.Send(within(t), client.Message{Topic: "t", Partition: client.Partition(n), Value: value})
				require.NoError(t, err)
			}
			return liveHeap()
		}
		for n := range uint32(partitions) { // all at once, so that each is left with a small batch of its own
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(n), Value: []byte("v")}, nil))
		}
		require.NoError(t, p.Flush(within(t)))
		before := held([]byte("v"))
		require.Less(t, held(make([]byte, size))-before, int64(partitions*size/4))
	})
}

func TestProducerPartitionsDoNotHoardSpareBatches(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		const slow, rounds, size = 16, 400, 40 << 10
		c := sink(t, slow+1)
		p := producer(t, c, client.Linger(time.Second), client.BatchBytes(32<<10))
		ctx, value, before := within(t), make([]byte, size), liveHeap()
		for range rounds {
			for n := range uint32(slow) {
				require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(n), Value: value[:1]}, nil))
			}
			_, err := p.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(slow), Value: value})
			require.NoError(t, err)
			require.NoError(t, p.Flush(ctx))
		}
		require.Less(t, liveHeap()-before, int64(rounds*size/2))
	})
}

// liveHeap is the bytes that a collection leaves.
func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// TestBufferWaitLeaksNothingWhenCancelled: neither goroutines nor places in the buffer.
func TestBufferWaitLeaksNothingWhenCancelled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		p := producer(t, c, client.MaxBuffered(1, 1<<20), client.DeliveryTimeout(time.Hour))
		block := make(chan struct{})
		require.NoError(t, p.Async(message("a"), func(client.Ack, error) { <-block }))
		before := bubbleGoroutines(t)
		for range 1000 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Microsecond)
			_, err := p.Send(ctx, message("b"))
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}
		require.LessOrEqual(t, bubbleGoroutines(t), before)
		close(block)
		require.NoError(t, p.Close(within(t)))
		n, bytes := p.Buffered()
		require.Zero(t, n+bytes)
	})
}

func TestClientCloseSendsWhatItsProducersHaveAccepted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		for _, p := range []*client.Producer{producer(t, c), producer(t, c, client.Linger(time.Minute))} {
			for range 500 {
				require.NoError(t, p.Async(message("m"), nil))
			}
		}
		require.NoError(t, c.Close())
		require.EqualValues(t, 1000, recordsIn(t, b.Client(), "t"))
	})
}

func TestClientCloseGivesUpAfterOneDeliveryTimeoutAndLogsTheLoss(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log strings.Builder
		s := listenScript(t)
		_, c := dial(t, s, client.Logger(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelError}))))
		s.Stop()
		s.DropConnections()
		for range 3 {
			require.NoError(t, producer(t, c, client.DeliveryTimeout(5*time.Second)).Async(message("m"), nil))
		}
		began := time.Now() // virtual time
		var lost *client.UndeliveredError
		require.ErrorAs(t, c.Close(), &lost)
		require.Equal(t, 5*time.Second, time.Since(began))
		require.Equal(t, 3, strings.Count(log.String(), "1 message undelivered"))
	})
}

func TestClientCloseLetsEveryProducerAcceptMessagesWhileItWaitsForOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		var late testenv.LateAnswers
		c := b.Client(client.Dialer(late.Dialer(b.Dial)))
		slow, idle := producer(t, c), producer(t, c)
		late.Hold(5 * time.Second)
		require.NoError(t, slow.Async(message("m"), nil))
		closed := during(t, c.Close)
		testenv.Sleep(time.Second)
		assert.NoError(t, idle.Async(message("m"), nil), "as a handler that is still running would")
		testenv.Sleep(10 * time.Second)
		require.NoError(t, closed())
		require.EqualValues(t, 2, recordsIn(t, b.Client(), "t"))
	})
}

func TestClientCloseSendsAMessageThatWasAcceptedAfterItsProducersTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		slow := producer(t, c)
		hasty := producer(t, c, client.DeliveryTimeout(2*time.Second), client.Linger(time.Second))
		require.NoError(t, slow.Async(message("m"), func(client.Ack, error) {
			time.Sleep(5 * time.Second)
			assert.NoError(t, hasty.Async(message("m"), nil))
		}))
		require.NoError(t, c.Close())
		require.EqualValues(t, 2, recordsIn(t, b.Client(), "t"))
	})
}
