package nc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// meddler is a proxy that replaces the broker's first frame of a given name.
type meddler struct {
	l      net.Listener
	to     string
	name   string
	change func(frame []byte) []byte
	done   atomic.Bool
	wg     sync.WaitGroup
}

func meddle(t *testing.T, to, name string, change func([]byte) []byte) *meddler {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	m := &meddler{l: l, to: to, name: name, change: change}
	m.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			m.wg.Go(func() {
				m.relay(c)
			})
		}
	})
	return m
}

func (m *meddler) close() {
	_ = m.l.Close()
	m.wg.Wait()
}

func (m *meddler) relay(c net.Conn) {
	b, err := net.Dial("tcp", m.to)
	if err != nil {
		_ = c.Close()
		return
	}
	m.wg.Go(func() {
		_, _ = io.Copy(b, c)
		_ = b.Close()
	})
	in := protocol.NewReader(b)
	for {
		f, err := in.Next()
		if err != nil {
			break
		}
		if annotate.NameOf(f) == m.name && m.done.CompareAndSwap(false, true) {
			f = m.change(f)
		}
		if _, err := c.Write(f); err != nil {
			break
		}
	}
	_ = c.Close()
	_ = b.Close()
}

// acts are client operations, keyed by the broker frame that is mutated during each.
var acts = map[string]func(ctx context.Context, c *client.Client) error{
	"HELLO": actPing, "PONG": actPing,
	"OPEN": actSend, "ACK": actSend,
	"SUBSCRIBE": actRead, "DELIVER": actRead, "DATA": actRead,
	"POOL_SUBSCRIBE": actWork, "SETTLE": actWork,
	"GROUP_JOIN":     actJoin,
	"TOPIC_DESCRIBE": func(ctx context.Context, c *client.Client) error { _, err := c.DescribeTopic(ctx, "t"); return err },
	"TOPIC_ALTER":    func(ctx context.Context, c *client.Client) error { _, err := c.AlterTopic(ctx, "t", nil); return err },
	"OFFSETS": func(ctx context.Context, c *client.Client) error {
		_, err := c.Offsets(ctx, "t", protocol.End)
		return err
	},
	"COMMITTED": func(ctx context.Context, c *client.Client) error { _, err := c.Committed(ctx, "g", "t", 0); return err },
	"COMMIT": func(ctx context.Context, c *client.Client) error {
		return c.CommitGroup(ctx, "g2", "t", map[uint32]uint64{0: 1})
	},
	"GROUP_DESCRIBE": func(ctx context.Context, c *client.Client) error { _, err := c.DescribeGroup(ctx, "g"); return err },
	"STATS":          func(ctx context.Context, c *client.Client) error { _, err := c.Stats(ctx); return err },
	"TOPIC_TRIM": func(ctx context.Context, c *client.Client) error {
		_, err := c.TrimTopic(ctx, "t", 0, protocol.Start, true)
		return err
	},
	"SCHEDULE_CANCEL": func(ctx context.Context, c *client.Client) error {
		_, err := c.CancelScheduled(ctx, "t", 0, 1)
		return err
	},
	"SUBSCRIPTION_SHOW": func(ctx context.Context, c *client.Client) error {
		_, err := c.DescribeSubscription(ctx, "t", "s")
		return err
	},
	"TOPIC_LIST": func(ctx context.Context, c *client.Client) error {
		return drain(c.Topics(ctx))
	},
	"GROUP_LIST": func(ctx context.Context, c *client.Client) error {
		return drain(c.Groups(ctx))
	},
	"PEEK": func(ctx context.Context, c *client.Client) error {
		return drain(c.Peek(ctx, "t", 0, "s", protocol.StateAny, 0))
	},
	"SUBSCRIPTION_LIST": func(ctx context.Context, c *client.Client) error {
		return drain(c.Subscriptions(ctx, "t"))
	},
	"SCHEDULE_LIST": func(ctx context.Context, c *client.Client) error {
		return drain(c.Scheduled(ctx, "t", 0, client.ScheduleFilter{}))
	},
	"TRACE": func(ctx context.Context, c *client.Client) error {
		return drain(c.Trace(ctx, "t", protocol.Trace{Kind: protocol.TraceOffset}))
	},
}

// drain iterates over a whole list, which must end whatever the server sends.
func drain[T any](list func(yield func(T, error) bool)) error {
	n := 0
	for _, err := range list {
		if err != nil {
			return err
		}
		if n++; n > 100_000 {
			return errors.New("a list without end")
		}
	}
	return nil
}

// half returns half of an operation's remaining time: short with a hostile server, and long enough for any flush when
// the operation must succeed.
func half(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	return max(time.Until(deadline)/2, time.Millisecond)
}

func actPing(ctx context.Context, c *client.Client) error { _, err := c.Ping(ctx); return err }

func actSend(ctx context.Context, c *client.Client) error {
	p, err := c.NewProducer(client.DeliveryTimeout(half(ctx)))
	if err != nil {
		return err
	}
	_, err = p.Send(ctx, client.Message{Topic: "t", Value: []byte("x")})
	return errors.Join(err, p.Close(ctx))
}

func actRead(ctx context.Context, c *client.Client) error {
	for _, err := range c.Read(ctx, "t", client.Until(protocol.At(2)), client.OfPartition(0)) {
		if err != nil {
			return err
		}
	}
	return nil
}

func actWork(ctx context.Context, c *client.Client) error {
	q, err := c.Queue("t", fmt.Sprintf("s%x", rand.Uint64()), client.BeginAt(protocol.Start), client.Prefetch(1), client.DrainTimeout(half(ctx)))
	if err != nil {
		return err
	}
	for d, err := range q.Deliveries(ctx) {
		if err != nil {
			return err
		}
		return d.Ack(ctx)
	}
	return nil
}

func actJoin(ctx context.Context, c *client.Client) error {
	g, err := c.JoinGroup(fmt.Sprintf("g%x", rand.Uint64()), []string{"t"}, client.InitialPosition(protocol.Start))
	if err != nil {
		return err
	}
	for _, err := range g.Batches(ctx) {
		return err
	}
	return nil
}

// typed reports whether an error has a recognizable type.
func typed(err error) bool {
	var wire *protocol.Error
	var code protocol.Code
	var network net.Error
	var corrupt *client.CorruptError
	var delivery *client.DeliveryError
	return err == nil || errors.As(err, &wire) || errors.As(err, &code) || errors.As(err, &network) || errors.As(err, &corrupt) || errors.As(err, &delivery) ||
		errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, client.ErrClosed) || errors.Is(err, context.DeadlineExceeded)
}

// Each kind of broker frame is mutated during a client operation that triggers it. The client must continue or return a
// typed error. It must not panic, miss its deadline, or allocate memory for a size that was only announced.
func TestClientSurvivesHostileServer(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		b := brokertest.Start(t)
		ctx := context.Background()
		c, err := client.Open(ctx, b.Addr())
		require.NoError(t, err)
		p, err := c.NewProducer()
		require.NoError(t, err)
		for range 3 {
			_, err = p.Send(ctx, client.Message{Topic: "t", Key: []byte("k"), Value: []byte("value")})
			require.NoError(t, err)
		}
		_, err = p.Send(ctx, client.Message{Topic: "t", Value: []byte("later"), Delay: time.Hour})
		require.NoError(t, err)
		require.NoError(t, p.Close(ctx))
		_, err = c.CreateSubscription(ctx, "t", protocol.SubscriptionSpec{Name: "s"}, false)
		require.NoError(t, err)
		require.NoError(t, c.CommitGroup(ctx, "g", "t", map[uint32]uint64{0: 1}))
		require.NoError(t, c.Close())

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		seed := soak.Seed(t)
		var wg sync.WaitGroup
		room := make(chan struct{}, 16)
		changed := atomic.Int64{}
		for name, act := range acts {
			total, pick := variantsOf(t, b.Addr(), name, act), rand.New(rand.NewPCG(seed, uint64(len(name))))
			require.Greater(t, total, 20, "%s is not among what the broker answers", name)
			for _, i := range pick.Perm(total)[:min(total, sample)] {
				room <- struct{}{}
				wg.Add(1)
				go func() {
					defer func() { <-room; wg.Done() }()
					for range 5 { // on a busy machine the operation may time out before the frame arrives
						if meddled(t, b.Addr(), name, i, act, seed) {
							changed.Add(1)
							break
						}
					}
				}()
			}
		}
		wg.Wait()
		require.Greater(t, changed.Load(), int64(len(acts)*sample*9/10))
		runtime.ReadMemStats(&after)
		require.Less(t, after.Sys, before.Sys+256<<20, "bytes were taken that were announced and did not come")
	})
}

// sample is how many variants of each frame a run of the test tries; MILLRACE_SEED chooses others.
const sample = 12

// variantsOf counts the variants of a frame.
func variantsOf(t *testing.T, addr, name string, act func(context.Context, *client.Client) error) (n int) {
	m := meddle(t, addr, name, func(f []byte) []byte {
		for range annotate.Malform(f) {
			n++
		}
		return f
	})
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	c, err := client.Open(ctx, m.l.Addr().String())
	require.NoError(t, err)
	require.NoError(t, act(ctx, c), name)
	require.NoError(t, c.Close())
	m.close()
	return n
}

// meddled runs one operation against a server that sends mutation i of the first frame of a name.
func meddled(t *testing.T, addr, name string, i int, act func(context.Context, *client.Client) error, seed uint64) bool {
	var what annotate.Malformed
	m := meddle(t, addr, name, func(f []byte) []byte {
		n := 0
		for v := range annotate.Malform(slices.Clone(f)) {
			what = v
			if n++; n > i {
				break
			}
		}
		return what.Bytes
	})
	ctx, cancel := context.WithTimeout(context.Background(), 700*time.Millisecond)
	defer cancel()
	start := time.Now()
	c, err := client.Open(ctx, m.l.Addr().String(), client.Backoff(time.Millisecond, 4*time.Millisecond), client.RequestTimeout(300*time.Millisecond), client.DialTimeout(300*time.Millisecond))
	if err == nil {
		err = act(ctx, c)
		if closed := c.Close(); closed != nil && !typed(closed) {
			t.Errorf("seed %d: %s %s %s: Close: %v", seed, name, what.Field, what.What, closed)
		}
	}
	if took := time.Since(start); took > 20*time.Second {
		t.Errorf("seed %d: %s %s %s: %v", seed, name, what.Field, what.What, took)
	}
	if !typed(err) {
		t.Errorf("seed %d: %s %s %s: %T %v\n%x", seed, name, what.Field, what.What, err, err, what.Bytes)
	}
	m.close()
	return m.done.Load()
}
