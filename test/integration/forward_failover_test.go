package integration

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const partitions = 3

// start runs three nodes with the topic t. Node 0 leads nothing; node 1 leads the metadata group and every partition
// but the last, which node 2 leads.
func start(t *testing.T, options ...clustertest.Options) *clustertest.Cluster {
	t.Helper()
	c := clustertest.Start(t, options...)
	_, err := c.Nodes[0].Broker.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: partitions}})
	require.NoError(t, err)
	c.Settle()
	for n := range uint32(partitions) {
		c.Transfer("t", n, c.Nodes[1+n/(partitions-1)])
	}
	c.Transfer("", 0, c.Nodes[1])
	c.Settle()
	return c
}

// tally collects numbers by partition, in the order in which they arrive.
type tally struct {
	mu  sync.Mutex
	got [partitions][]int
}

func (l *tally) add(partition uint32, value []byte) {
	n, _ := strconv.Atoi(string(value))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.got[partition] = append(l.got[partition], n)
}

func (l *tally) distinct() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := map[int]bool{}
	for _, list := range l.got {
		for _, n := range list {
			seen[n] = true
		}
	}
	return len(seen)
}

// Default producers, readers, group members and workers see no error, and lose, repeat or reorder nothing.
func TestApplicationsRideOutFailures(t *testing.T) {
	const messages = 90
	faults := map[string]func(c *clustertest.Cluster){
		"kill":    func(c *clustertest.Cluster) { c.Nodes[1].Kill() },
		"isolate": func(c *clustertest.Cluster) { c.Nodes[1].Isolate() },
		"stop":    func(c *clustertest.Cluster) { c.Nodes[1].Stop() },
		"transfer": func(c *clustertest.Cluster) {
			c.Transfer("t", 0, c.Nodes[0])
			c.Transfer("", 0, c.Nodes[2])
		},
	}
	for fault, inject := range faults {
		for _, via := range []string{"a node that leads nothing", "the failing node first", "routes from the failing node"} {
			t.Run(fault+"/"+via, func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					c := start(t)
					addr := c.Nodes[0].Addr
					routed := via == "routes from the failing node"
					if routed {
						addr = c.Nodes[1].Addr
					} else if via == "the failing node first" {
						addr = c.Nodes[1].Addr + "," + addr
					}
					cl, err := client.Open(t.Context(), addr, client.Dialer(c.Dial), client.Routing(routed))
					require.NoError(t, err)
					defer cl.Close()
					ctx, cancel := context.WithCancel(t.Context())
					var read, grouped, worked tally
					var consumers sync.WaitGroup
					defer consumers.Wait()
					defer cancel()
					consume(ctx, t, cl, &consumers, &read, &grouped, &worked)
					testenv.Sleep(2 * time.Second) // the members have their partitions

					p, err := cl.NewProducer()
					require.NoError(t, err)
					var want [partitions][]int
					for n := range messages {
						m := client.Message{Topic: "t", Partition: client.Partition(uint32(n % partitions)), Value: []byte(strconv.Itoa(n))}
						want[n%partitions] = append(want[n%partitions], n)
						require.NoError(t, p.Async(m, func(a client.Ack, err error) {
							assert.NoError(t, err)
							assert.EqualValues(t, n/partitions, a.Offset)
						}))
						if n == messages/3 {
							inject(c) // with messages in flight
						}
						if n%5 == 4 {
							testenv.Sleep(100 * time.Millisecond)
						}
					}
					require.NoError(t, p.Close(ctx))

					c.Await("the consumers", func() bool {
						return t.Failed() || read.distinct() == messages && grouped.distinct() == messages && worked.distinct() == messages
					})
					c.Await("the acks and commits", func() bool {
						q, err := cl.DescribeSubscription(ctx, "t", "q")
						require.NoError(t, err)
						g, err := cl.DescribeGroup(ctx, "g")
						require.NoError(t, err)
						committed := uint64(0)
						for _, p := range g.Partitions {
							committed += p.Committed
						}
						return t.Failed() || q.Counts.Acked == messages && committed == messages
					})
					cancel()
					consumers.Wait()
					require.Equal(t, want, read.got)
					require.Equal(t, want, grouped.got, "members keep their partitions and positions")
				})
			})
		}
	}
}

// consume starts a reader, two group members and two workers.
func consume(ctx context.Context, t *testing.T, cl *client.Client, running *sync.WaitGroup, read, grouped, worked *tally) {
	failed := func(who string, err error) bool {
		assert.True(t, err == nil || ctx.Err() != nil, "%s: %v", who, err)
		return err != nil
	}
	running.Go(func() {
		for r, err := range cl.Read(ctx, "t", client.From(protocol.Start)) {
			if failed("reader", err) {
				return
			}
			read.add(r.Partition, r.Value)
		}
	})
	g, err := cl.JoinGroup("g", []string{"t"}, client.InitialPosition(protocol.Start))
	require.NoError(t, err)
	q, err := cl.Queue("t", "q")
	require.NoError(t, err)
	for i := range 2 {
		running.Go(func() {
			for batch, err := range g.Batches(ctx) {
				if failed(fmt.Sprint("member ", i), err) {
					return
				}
				for r := range batch.Records() {
					grouped.add(r.Partition, r.Value)
				}
				failed("commit", batch.Commit(ctx))
			}
		})
		running.Go(func() {
			failed("worker", q.Work(ctx, 2, func(_ context.Context, d *client.Delivery) error {
				worked.add(d.Partition, d.Value)
				return nil
			}))
		})
	}
}

// muted is a connection whose writes vanish while on is set, so that its node never answers.
type muted struct {
	net.Conn
	on *atomic.Bool
}

func (m muted) Write(b []byte) (int, error) {
	if m.on.Load() {
		return len(b), nil
	}
	return m.Conn.Write(b)
}

func TestClientLeavesAFrozenNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		var frozen atomic.Bool
		cl := c.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := c.Dial(ctx, network, addr)
			if err == nil && addr == c.Nodes[0].Addr {
				nc = muted{nc, &frozen}
			}
			return nc, err
		}))
		p, err := cl.NewProducer(client.DeliveryTimeout(3 * time.Second)) // far less than 2.5 ping intervals
		require.NoError(t, err)
		for offset := range uint64(2) {
			ack, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(0)})
			require.NoError(t, err)
			require.Equal(t, offset, ack.Offset)
			frozen.Store(true)
		}
	})
}

// The leader's replies are lost until the other nodes have no leader at all, or until there is one again.
func TestAWriteThatReachedItsLeaderDoesNotReportNoQuorum(t *testing.T) {
	for _, recovers := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			c := start(t)
			cl, cron := c.Nodes[0].Client(), client.Cron{Topic: "t", Name: "s", Every: time.Hour}
			_, err := cl.PutCron(t.Context(), cron)
			require.NoError(t, err)
			c.Nodes[2].Kill()
			c.Cut(c.Nodes[1], c.Nodes[0])
			limit := 6 * time.Second
			if recovers {
				defer time.AfterFunc(limit, c.Heal).Stop()
				limit = 25 * time.Second
			}
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			_, err = cl.PutCron(ctx, cron)
			if recovers {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, protocol.UnknownOutcome)
				require.NotErrorIs(t, err, protocol.NoQuorum)
			}
		})
	}
}

func TestAWriteWhoseConnectionEndedKeepsItsUnknownOutcome(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		cl, other := c.Nodes[1].Client(), c.Nodes[1].Client() // on one connection, the second request would wait unsent
		_, err := cl.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q"}, false)
		require.NoError(t, err)
		c.Nodes[1].Isolate()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		results := make(chan error, 2)
		go func() { results <- cl.PauseSubscription(ctx, "t", "q") }()
		go func() {
			_, err := other.PutCron(ctx, client.Cron{Topic: "t", Name: "s", Every: time.Hour})
			results <- err
		}()
		testenv.Sleep(100 * time.Millisecond)
		c.Nodes[1].Kill()
		require.ErrorIs(t, <-results, protocol.UnknownOutcome)
		require.ErrorIs(t, <-results, protocol.UnknownOutcome)
	})
}

func TestRequestsNameTheMissingQuorum(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		c.Nodes[1].Kill()
		c.Nodes[2].Kill()
		testenv.Sleep(5 * time.Second) // node 0 may have won an election in between
		for _, cl := range []*client.Client{c.Nodes[0].Client(), c.Client()} {
			p, err := cl.NewProducer(client.DeliveryTimeout(5 * time.Second))
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: "t"})
			require.ErrorIs(t, err, protocol.Timeout)
			require.ErrorIs(t, err, protocol.NoQuorum)
		}
		_, err := collect(c.Nodes[0].Client().Topics(t.Context()))
		require.ErrorIs(t, err, protocol.NoQuorum, "topics must not look empty")
	})
}

// Such a request would come after the client's later ones. A Kafka client's commit would then move its group back.
func TestAbandonedRequestDoesNotArriveWhenTheLinkReturns(t *testing.T) {
	for name, alsoBreak := range map[string]func(*clustertest.Cluster){
		"its node is found to be down": func(*clustertest.Cluster) {},
		"another link fails first":     func(c *clustertest.Cluster) { c.Nodes[2].Disconnect() },
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := start(t)
				cl := c.Nodes[0].Client()
				p, err := cl.NewProducer(client.Unnumbered(), client.NoRetry())
				require.NoError(t, err)
				send := func(partition uint32, value string) error {
					_, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(partition), Value: []byte(value)})
					return err
				}
				require.NoError(t, send(0, "first"))
				require.NoError(t, send(2, "opens the other link"))
				c.Cut(c.Nodes[0], c.Nodes[1])
				time.AfterFunc(10*time.Millisecond, func() { alsoBreak(c) })
				require.ErrorIs(t, send(0, "abandoned"), protocol.UnknownOutcome)
				testenv.Sleep(3 * time.Second) // node 2 begins to relay
				require.NoError(t, send(0, "last"))
				c.Heal()
				testenv.Sleep(time.Second)

				var values []string
				for record, err := range cl.Read(t.Context(), "t", client.OfPartition(0), client.From(protocol.Start), client.Until(protocol.End)) {
					require.NoError(t, err)
					values = append(values, string(record.Value))
				}
				require.Equal(t, []string{"first", "last"}, values)
			})
		})
	}
}
