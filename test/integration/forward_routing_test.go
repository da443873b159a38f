package integration

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// forwarded sums the bytes that the running nodes have forwarded.
func forwarded(t *testing.T, c *clustertest.Cluster) (sum uint64) {
	t.Helper()
	for _, n := range c.Others(nil) {
		cl := n.Client()
		stats, err := cl.Stats(t.Context())
		require.NoError(t, err)
		require.NoError(t, cl.Close())
		sum += stats.Get("cluster_forwarded_bytes")
	}
	return sum
}

// application is a producer, a reader and a worker of the topic t.
type application struct {
	t            *testing.T
	c            *clustertest.Cluster
	producer     *client.Producer
	read, worked tally
	sent         int
	want         [partitions][]int
}

// payload is the size of an application's keys. It dwarfs what polling a topic forwards.
const payload = 4 << 10

func startApplication(t *testing.T, c *clustertest.Cluster, cl *client.Client, options ...client.ProducerOption) *application {
	a := &application{t: t, c: c}
	var err error
	a.producer, err = cl.NewProducer(options...)
	require.NoError(t, err)
	q, err := cl.Queue("t", "q")
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	running.Go(func() {
		for r, err := range cl.Read(ctx, "t", client.From(protocol.Start)) {
			if err != nil {
				assert.Error(t, ctx.Err(), "reader: %v", err)
				return
			}
			a.read.add(r.Partition, r.Value)
		}
	})
	running.Go(func() {
		err := q.Work(ctx, 2, func(_ context.Context, d *client.Delivery) error {
			a.worked.add(d.Partition, d.Value)
			return nil
		})
		assert.Error(t, ctx.Err(), "worker: %v", err)
	})
	return a
}

// publish gives the producer n messages for each partition.
func (a *application) publish(n int) {
	for range n * partitions {
		p := a.sent % partitions
		m := client.Message{Topic: "t", Partition: client.Partition(uint32(p)), Key: make([]byte, payload), Value: []byte(strconv.Itoa(a.sent))}
		require.NoError(a.t, a.producer.Async(m, nil))
		a.want[p] = append(a.want[p], a.sent)
		a.sent++
	}
}

// exchange publishes, and waits until everything has been consumed, in order and once by the reader.
func (a *application) exchange(n int) {
	a.t.Helper()
	a.publish(n)
	require.NoError(a.t, a.producer.Flush(a.t.Context()))
	a.c.Await("the consumers", func() bool { return a.t.Failed() || a.read.distinct() == a.sent && a.worked.distinct() == a.sent })
	a.read.mu.Lock()
	defer a.read.mu.Unlock()
	require.Equal(a.t, a.want, a.read.got)
}

// direct reports whether messages travel without forwarding, once the client has had time to find the leaders.
func (a *application) direct() bool {
	a.t.Helper()
	a.exchange(1)
	testenv.Sleep(3 * time.Second)
	before := forwarded(a.t, a.c)
	a.exchange(2)
	return forwarded(a.t, a.c)-before < payload
}

func TestRoutingIsAnOptionWithADialer(t *testing.T) {
	for name, options := range map[string][]client.Option{"default": nil, "off": {client.Routing(false)}} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := start(t)
				cl := c.Nodes[0].Client(append(options, client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
					assert.Equal(t, c.Nodes[0].Addr, addr)
					return c.Dial(ctx, network, addr)
				}))...)
				require.False(t, startApplication(t, c, cl).direct())
			})
		})
	}
}

func TestRoutedClientFollowsLeaders(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		a := startApplication(t, c, c.Nodes[0].Client(client.Routing(true)))
		require.True(t, a.direct())

		a.publish(5)
		c.Transfer("t", 0, c.Nodes[2])
		c.Transfer("t", 2, c.Nodes[0])
		require.True(t, a.direct(), "after transfers, which the former leaders hide by forwarding")

		a.publish(5)
		c.Nodes[0].Kill()
		require.True(t, a.direct(), "after the death of the only node that the client was given")

		c.Nodes[0].Start()
		c.Settle()
		c.Transfer("t", 1, c.Nodes[0])
		require.True(t, a.direct(), "after its return")
	})
}

// slow is a connection on which every write is late, so that a run on another connection would overtake it.
type slow struct {
	net.Conn
	late chan []byte
	done chan struct{}
	once *sync.Once
}

func newSlow(nc net.Conn) slow {
	s := slow{nc, make(chan []byte, 1000), make(chan struct{}), new(sync.Once)}
	go func() {
		for {
			select {
			case b := <-s.late:
				select {
				case <-time.After(20 * time.Millisecond):
					_, _ = nc.Write(b) // the reader notices a closed connection
				case <-s.done:
				}
			case <-s.done:
				return
			}
		}
	}()
	return s
}

func (s slow) Write(b []byte) (int, error) {
	s.late <- bytes.Clone(b)
	return len(b), nil
}

func (s slow) Close() error {
	s.once.Do(func() { close(s.done) })
	return s.Conn.Close()
}

// Without numbers the broker cannot restore the order, and with level none there is no answer to wait for.
func TestProducerKeepsItsOrderWhenItChangesConnection(t *testing.T) {
	for name, option := range map[string]client.ProducerOption{"unnumbered": client.Unnumbered(), "level none": client.Durable(protocol.LevelNone)} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := start(t)
				if name == "level none" { // under a higher floor its runs are answered
					_, err := c.Nodes[0].Client().AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelNone)}})
					require.NoError(t, err)
					c.Settle()
				}
				reachable := make(chan struct{})
				cl := c.Nodes[0].Client(client.Routing(true), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
					if addr != c.Nodes[0].Addr {
						select {
						case <-reachable:
						case <-ctx.Done():
						}
					}
					nc, err := c.Dial(ctx, network, addr)
					if err == nil && addr == c.Nodes[0].Addr {
						nc = newSlow(nc)
					}
					return nc, err
				}))
				a := startApplication(t, c, c.Nodes[0].Client(client.Routing(true)))
				var err error
				a.producer, err = cl.NewProducer(option, client.BatchRecords(1))
				require.NoError(t, err)
				a.exchange(1)
				testenv.Sleep(time.Second)
				a.publish(3)
				testenv.Sleep(time.Millisecond) // they are on the slow connection
				close(reachable)
				testenv.Sleep(time.Millisecond)
				require.True(t, a.direct())
			})
		})
	}
}

// spy counts the writes that contain a secret.
type spy struct {
	net.Conn
	secret string
	leaks  *atomic.Int32
}

func (s spy) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(s.secret)) {
		s.leaks.Add(1)
	}
	return s.Conn.Write(b)
}

func TestUnusableAdvertisedAddressesCostNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var token string
		secured := clustertest.Options{Server: func(o *server.Options) { o.Auth = true }, Prepare: func(disk vfs.FS) { token = addAdmin(t, disk) }}
		c := start(t, secured)
		secured.Nodes = 1
		foreign := clustertest.Start(t, secured) // it would accept the token
		var leaks, disconnects atomic.Int32
		for name, dial := range map[string]func(ctx context.Context) (net.Conn, error){
			"refused":        func(ctx context.Context) (net.Conn, error) { return c.Dial(ctx, "tcp", "127.0.0.1:1") },
			"the wrong node": func(ctx context.Context) (net.Conn, error) { return c.Dial(ctx, "tcp", c.Nodes[0].Addr) },
			"dropped": func(ctx context.Context) (net.Conn, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			},
			"another cluster": func(ctx context.Context) (net.Conn, error) {
				nc, err := foreign.Dial(ctx, "tcp", foreign.Nodes[0].Addr)
				return spy{nc, token, &leaks}, err
			},
		} {
			var dials atomic.Int32
			cl := c.Nodes[0].Client(client.Routing(true), client.Token(token),
				client.WithHooks(client.Hooks{Disconnected: func(string, error, time.Duration) { disconnects.Add(1) }}),
				client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
					if addr == c.Nodes[0].Addr {
						return c.Dial(ctx, network, addr)
					}
					dials.Add(1)
					return dial(ctx)
				}))
			ctx, cancel := context.WithTimeout(t.Context(), time.Second) // virtual time; DialTimeout is 5 s
			for n := range uint32(partitions) {
				var got []string
				p, err := cl.NewProducer()
				require.NoError(t, err)
				for r, err := range cl.Read(ctx, "t", client.OfPartition(n), client.From(protocol.Start), client.Until(protocol.At(0))) {
					require.NoError(t, err, name)
					got = append(got, string(r.Value))
				}
				ack, err := p.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(n), Value: []byte(name)})
				require.NoError(t, err, name)
				for r, err := range cl.Read(ctx, "t", client.OfPartition(n), client.From(protocol.At(ack.Offset)), client.MaxRecords(1)) {
					require.NoError(t, err, name)
					got = append(got, string(r.Value))
				}
				require.Equal(t, []string{name}, got)
			}
			cancel()
			testenv.Sleep(10 * time.Second)
			require.NotZero(t, dials.Load(), name)
			require.Less(t, dials.Load(), int32(20), "%s: attempts back off", name)
			require.NoError(t, cl.Close())
		}
		require.Zero(t, leaks.Load(), "the token was sent to another cluster")
		require.Zero(t, disconnects.Load())
	})
}

func TestAdvertisedAddressesMustPassTLSVerification(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
		template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"broker.test"}, NotAfter: time.Now().Add(time.Hour)}
		der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
		require.NoError(t, err)
		cert, err := x509.ParseCertificate(der)
		require.NoError(t, err)
		roots := x509.NewCertPool()
		roots.AddCert(cert)
		c := start(t, clustertest.Options{Server: func(o *server.Options) {
			o.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
		}})
		const given = "broker.test:7654"
		dialer := client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == given {
				addr = c.Nodes[0].Addr
			}
			return c.Dial(ctx, network, addr)
		})
		for serverName, direct := range map[string]bool{"": false, "broker.test": true} { // the nodes advertise IP addresses
			cl, err := client.Open(t.Context(), given, dialer, client.Routing(true), client.TLS(&tls.Config{RootCAs: roots, ServerName: serverName}))
			require.NoError(t, err)
			p, err := cl.NewProducer()
			require.NoError(t, err)
			var forwarded [2]uint64
			for i := range forwarded {
				_, err = p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(0), Value: make([]byte, payload)})
				require.NoError(t, err)
				testenv.Sleep(time.Second)
				stats, err := cl.Stats(t.Context())
				require.NoError(t, err)
				forwarded[i] = stats.Get("cluster_forwarded_bytes")
			}
			require.Equal(t, direct, forwarded[1]-forwarded[0] < payload, "server name %q", serverName)
			require.NoError(t, cl.Close())
		}
	})
}

func TestConsumersMoveToANodeThatBecomesReachable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		var reachable atomic.Bool
		a := startApplication(t, c, c.Nodes[0].Client(client.Routing(true), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != c.Nodes[0].Addr && !reachable.Load() {
				return nil, net.ErrClosed
			}
			return c.Dial(ctx, network, addr)
		})))
		require.False(t, a.direct())
		reachable.Store(true)
		c.Await("direct connections", a.direct)
		a.worked.mu.Lock()
		defer a.worked.mu.Unlock()
		for n := range partitions {
			require.ElementsMatch(t, a.want[n], a.worked.got[n], "moving repeats no delivery")
		}
	})
}

// A drain or a question about one node must never be answered by another.
func TestRequestsAboutANodeDoNotFailOver(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		cl := c.Nodes[0].Client(client.Routing(true))
		c.Nodes[0].Kill()
		_, err := cl.DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		_, err = cl.Stats(t.Context())
		require.ErrorContains(t, err, c.Nodes[0].Addr)

		c.Nodes[0].Start()
		stats, err := cl.Stats(t.Context())
		require.NoError(t, err)
		require.Zero(t, stats.Get("cluster_leaders"), "the other nodes lead partitions")
	})
}

// counted is a connection that counts itself while it is open.
type counted struct {
	net.Conn
	closed func()
}

func (c counted) Close() error {
	c.closed()
	return c.Conn.Close()
}

func TestProducersShareOneConnectionPerLeaderWhileTheyNeedIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		var open atomic.Int32
		cl := c.Nodes[0].Client(client.Routing(true), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := c.Dial(ctx, network, addr)
			open.Add(1)
			return counted{nc, sync.OnceFunc(func() { open.Add(-1) })}, err
		}))
		var producers []*client.Producer
		for n, want := range []int32{2, 2, 3} { // node 1 leads the first two partitions
			p, err := cl.NewProducer()
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(uint32(n))})
			require.NoError(t, err)
			testenv.Sleep(time.Second)
			require.Equal(t, want, open.Load())
			producers = append(producers, p)
		}
		require.NoError(t, producers[2].Close(t.Context()))
		testenv.Sleep(20 * time.Second)
		require.EqualValues(t, 2, open.Load())
	})
}

// freezable is a connection whose writes reach nobody while frozen is set. Each lost request calls waited.
type freezable struct {
	net.Conn
	frozen *atomic.Bool
	waited func()
}

func (f freezable) Write(b []byte) (int, error) {
	if !f.frozen.Load() {
		return f.Conn.Write(b)
	}
	if len(b) > protocol.HeaderSize { // not a ping
		f.waited()
	}
	return len(b), nil
}

// After a failover, the shared connection can lead to a node that the producers already had a connection to.
func TestAProducerWaitsForAFrozenLeaderOnOneConnectionOnly(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		leader := c.Nodes[1]
		var frozen atomic.Bool
		var open, waited atomic.Int32
		cl := c.Nodes[0].Client(client.Routing(true), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == leader.Addr && frozen.Load() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			if addr == c.Nodes[2].Addr && !frozen.Load() {
				return nil, errors.New("unreachable")
			}
			nc, err := c.Dial(ctx, network, addr)
			if err != nil || addr != leader.Addr {
				return nc, err
			}
			open.Add(1)
			nc = counted{nc, sync.OnceFunc(func() { open.Add(-1) })}
			return freezable{nc, &frozen, sync.OnceFunc(func() { waited.Add(1) })}, nil
		}))
		p, err := cl.NewProducer()
		require.NoError(t, err)
		send := func() {
			_, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(0)})
			require.NoError(t, err)
		}
		send()
		testenv.Sleep(time.Second)
		c.Nodes[0].Kill()
		testenv.Sleep(time.Second)
		c.Nodes[0].Start()
		c.Settle()
		send()
		require.EqualValues(t, 2, open.Load())

		frozen.Store(true)
		leader.Isolate()
		send()
		require.EqualValues(t, 1, waited.Load())
	})
}

// The produce command sets a SilenceTimeout.
func TestASilenceTimeoutDoesNotDelayLeavingAFrozenNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		leader := c.Nodes[1]
		var frozen atomic.Bool
		cl := leader.Client(client.Routing(true), client.SilenceTimeout(20*time.Second),
			client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
				nc, err := c.Dial(ctx, network, addr)
				if err != nil || addr != leader.Addr {
					return nc, err
				}
				return freezable{nc, &frozen, func() {}}, nil
			}))
		p, err := cl.NewProducer(client.DeliveryTimeout(10 * time.Second))
		require.NoError(t, err)
		frozen.Store(true)
		leader.Isolate()
		_, err = p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(0)})
		require.NoError(t, err)
	})
}

// With one replica each, the partitions of a dead node have no leader until it returns.
func TestAPartitionWithoutALeaderBlocksNoOther(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Nodes[0].Broker.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: partitions}, {ID: protocol.SettingReplicas, Value: 1}})
		require.NoError(t, err)
		c.Settle()
		dead := c.Leader("t", 0)
		cl := c.Others(dead)[0].Client(client.Routing(true))
		q, err := cl.Queue("t", "q")
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		var worked tally
		var worker sync.WaitGroup
		defer worker.Wait()
		defer cancel()
		worker.Go(func() {
			err := q.Work(ctx, 2, func(_ context.Context, d *client.Delivery) error {
				worked.add(d.Partition, d.Value)
				return nil
			})
			assert.Error(t, ctx.Err(), "worker: %v", err)
		})
		testenv.Sleep(time.Second)
		dead.Kill()
		testenv.Sleep(time.Second)

		p, err := cl.NewProducer(client.DeliveryTimeout(8 * time.Second))
		require.NoError(t, err)
		const messages = 2 * partitions
		for n := range messages {
			ack, err := p.Send(ctx, client.Message{Topic: "t", Value: []byte(strconv.Itoa(n))})
			require.NoError(t, err)
			require.NotZero(t, ack.Partition)
		}
		c.Await("the other partitions", func() bool { return t.Failed() || worked.distinct() == messages })

		dead.Start()
		c.Settle()
		_, err = p.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(0), Value: []byte(strconv.Itoa(messages))})
		require.NoError(t, err)
		c.Await("the partition that returned", func() bool { return t.Failed() || worked.distinct() == messages+1 })
	})
}

func TestProducersDoNotNeedPartitionZero(t *testing.T) {
	for _, routing := range []bool{false, true} {
		t.Run("routing="+strconv.FormatBool(routing), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := clustertest.Start(t)
				_, err := c.Nodes[0].Broker.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}, {ID: protocol.SettingReplicas, Value: 1}})
				require.NoError(t, err)
				c.Settle()
				dead, alive := c.Leader("t", 0), c.Leader("t", 1)
				dead.Kill()
				c.Leader("", 0)
				testenv.Sleep(5 * time.Second)
				cl := alive.Client(client.Routing(routing))
				p, err := cl.NewProducer(client.DeliveryTimeout(8 * time.Second))
				require.NoError(t, err)

				require.NoError(t, p.SendAtomic(t.Context(), client.Message{Topic: "t", Partition: client.Partition(1)}))
				for range 3 {
					require.NoError(t, p.SendAtomic(t.Context(), client.Message{Topic: "t"}))
				}
				_, err = p.Send(t.Context(), client.Message{Topic: "t"})
				require.NoError(t, err)

				large := client.Message{Topic: "t", Partition: client.Partition(1), Value: make([]byte, 2<<10)}
				limit := func(bytes uint64) {
					_, err := cl.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingMaxMessageBytes, Value: bytes}})
					require.NoError(t, err)
					testenv.Sleep(15 * time.Second)
				}
				limit(1 << 10)
				_, err = p.Send(t.Context(), large)
				require.ErrorIs(t, err, protocol.TooLarge)
				limit(1 << 20) // the producer refuses by itself until a poll succeeds
				_, err = p.Send(t.Context(), large)
				require.NoError(t, err)
			})
		})
	}
}

// lagging is a connection whose input waits for resume once on is set.
type lagging struct {
	net.Conn
	on     *atomic.Bool
	resume chan struct{}
}

func (l lagging) Read(b []byte) (int, error) {
	n, err := l.Conn.Read(b)
	if l.on.Load() {
		<-l.resume
	}
	return n, err
}

func TestATransferLosesNoAnswerToAnAckOfAnotherPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		var late atomic.Bool
		resume := make(chan struct{})
		cl := c.Nodes[0].Client(client.Routing(true), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := c.Dial(ctx, network, addr)
			if err == nil && addr == c.Nodes[2].Addr {
				nc = lagging{nc, &late, resume}
			}
			return nc, err
		}))
		p, err := c.Nodes[0].Client().NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(2)})
		require.NoError(t, err)
		q, err := cl.Queue("t", "q")
		require.NoError(t, err)
		for d, err := range q.Deliveries(t.Context()) {
			require.NoError(t, err)
			testenv.Sleep(time.Second)
			late.Store(true)
			acked := make(chan error, 1)
			go func() { acked <- d.Ack(t.Context()) }()
			testenv.Sleep(50 * time.Millisecond)
			c.Transfer("t", 0, c.Nodes[0])
			testenv.Sleep(400 * time.Millisecond) // the subscription of partition 0 has ended
			close(resume)
			require.NoError(t, <-acked)
			break
		}
	})
}
