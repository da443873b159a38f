package client_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

const (
	usualRun      = 256 << 10
	bulkMessage   = 16<<10 - 64 // 16 of them fill a batch
	bulkPerMiB    = 64
	bulkRoundTrip = 20 * time.Millisecond
)

// uplink is a network with a round trip of bulkRoundTrip, which observes the runs that are written to it.
type uplink struct {
	network testenv.DialFunc
	rate    atomic.Int64 // bytes a second; 0 = unlimited
	cutNext atomic.Int64 // this many large runs end their connection once they have arrived

	mu   sync.Mutex
	runs []writtenRun
}

type writtenRun struct {
	at   time.Time
	size int
}

func (u *uplink) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	nc, err := u.network(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	c := &distantConn{Conn: nc, roundTrip: bulkRoundTrip, written: make(chan delayedWrite, 4096), closed: make(chan struct{})}
	go c.deliver()
	return &uplinkConn{distantConn: c, link: u}, nil
}

// largeRuns counts the runs that had more than limit bytes.
func (u *uplink) largeRuns(limit int) (n int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, r := range u.runs {
		if r.size > limit {
			n++
		}
	}
	return n
}

type uplinkConn struct {
	*distantConn
	link *uplink
	skip int // bytes until the next header
}

func (c *uplinkConn) Write(b []byte) (int, error) {
	c.observe(b)
	if rate := c.link.rate.Load(); rate > 0 {
		select {
		case <-time.After(time.Duration(len(b)) * time.Second / time.Duration(rate)):
		case <-c.closed:
		}
	}
	return c.distantConn.Write(b)
}

// observe finds the PRODUCE headers in a write. The client never splits a header.
func (c *uplinkConn) observe(b []byte) {
	for ; c.skip < len(b); c.skip += protocol.HeaderSize {
		h := protocol.HeaderOf(b[c.skip:])
		if h.Magic() != protocol.MagicProduce {
			c.skip += int(h.KeySize() + h.PayloadSize())
			continue
		}
		size := int(h.RunBytes())
		c.skip += size
		c.link.mu.Lock()
		c.link.runs = append(c.link.runs, writtenRun{time.Now(), size})
		c.link.mu.Unlock()
		if size > usualRun && c.link.cutNext.Add(-1) >= 0 {
			c.loseAnswers()
		}
	}
	c.skip -= len(b)
}

// loseAnswers ends the connection just before the broker would answer what is written now.
func (c *uplinkConn) loseAnswers() {
	_ = c.SetReadDeadline(time.Now().Add(bulkRoundTrip)) // memnet's cannot fail
}

// bulkLoad publishes numbered messages to one partition over an uplink.
type bulkLoad struct {
	*testing.T
	uplink
	broker *brokertest.Broker // nil in a cluster
	admin  *client.Client
	client *client.Client
	shape  func(m *client.Message, n int) // may be nil
	sent   int
	stored int // acknowledged messages; owned by the callbacks
}

func newBulkLoad(t *testing.T, options brokertest.Options, topic ...client.TopicOption) *bulkLoad {
	b := &bulkLoad{T: t, broker: testenv.Start(t, options)}
	b.admin, b.network = b.broker.Client(), memnet.Dial
	_, err := b.admin.EnsureTopic(t.Context(), "t", append(topic, client.TopicPartitions(1))...)
	require.NoError(t, err)
	b.client = open(t, b.broker.Addr(), client.Dialer(b.dial))
	return b
}

func (b *bulkLoad) next() client.Message {
	m := client.Message{Topic: "t", Value: make([]byte, bulkMessage)}
	if b.shape != nil {
		b.shape(&m, b.sent)
	}
	b.sent++
	return m
}

// publish returns the round trips that it took to store n messages. Each must get the next offset.
func (b *bulkLoad) publish(p *client.Producer, n int) (roundTrips int) {
	began := time.Now()
	for range n {
		offset := uint64(b.sent)
		require.NoError(b, p.Async(b.next(), func(ack client.Ack, err error) {
			if assert.NoError(b, err) && (ack.Scheduled() || assert.Equal(b, offset, ack.Offset)) {
				b.stored++
			}
		}))
	}
	require.NoError(b, p.Flush(b.Context()))
	require.Equal(b, b.sent, b.stored)
	return int(time.Since(began) / bulkRoundTrip)
}

func setID(m *client.Message, n int) { m.ID = strconv.Itoa(n) }

// Runs of the usual size would need 39 round trips.
func TestALongRoundTripDoesNotCapAPartition(t *testing.T) {
	for name, c := range map[string]struct {
		shape  func(*client.Message, int)
		topic  []client.TopicOption
		option []client.ProducerOption
		most   int // round trips
	}{
		"plain":            {most: 13},
		"keys":             {shape: func(m *client.Message, n int) { m.Key = []byte(strconv.Itoa(n)) }, most: 13},
		"IDs":              {shape: setID, most: 18},
		"delays":           {shape: func(m *client.Message, _ int) { m.Delay = time.Hour }, most: 13},
		"LZ4":              {topic: []client.TopicOption{client.TopicCompression(protocol.CompressionLZ4)}, most: 13},
		"small size limit": {topic: []client.TopicOption{client.TopicMaxMessageBytes(16 << 10)}, most: 13},
		"named":            {option: []client.ProducerOption{client.ProducerName("bulk")}, most: 14},
		"larger buffer":    {option: []client.ProducerOption{client.MaxBuffered(1<<20, 32<<20)}, most: 10},
	} {
		runSubtest(t, name, func(t *testing.T) {
			b := newBulkLoad(t, brokertest.Options{}, c.topic...)
			b.shape = c.shape
			require.LessOrEqual(t, b.publish(producer(t, b.client, c.option...), 48*bulkPerMiB), c.most)
		})
	}
}

// The broker must be able to remember one more run, in case a large one is sent again in parts.
func TestLargeRunsLeaveAPlaceInTheWindow(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := newBulkLoad(t, brokertest.Options{})
		b.publish(producer(t, b.client, client.MaxBuffered(1<<20, 32<<20)), 24*bulkPerMiB)
		require.Positive(t, b.largeRuns(usualRun))
		for i := protocol.RememberedBatches; i <= len(b.runs); i++ {
			window := b.runs[i-protocol.RememberedBatches : i]
			if slices.ContainsFunc(window, func(r writtenRun) bool { return r.size > usualRun }) {
				require.GreaterOrEqual(t, window[len(window)-1].at.Sub(window[0].at), bulkRoundTrip, "run %d", i)
			}
		}
	})
}

func TestRunsGrowInATransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := newBulkLoad(t, brokertest.Options{})
		p, err := b.client.NewTransactionalProducer(t.Context(), "bulk")
		require.NoError(t, err)
		txn, err := p.Begin(t.Context())
		require.NoError(t, err)
		for range 16 * bulkPerMiB {
			require.NoError(t, txn.Async(b.next(), nil))
		}
		require.NoError(t, txn.Commit(t.Context()))
		require.NoError(t, p.Close(t.Context()))
		require.Positive(t, b.largeRuns(3*usualRun))
	})
}

func TestRunsKeepTheirUsualSize(t *testing.T) {
	for name, c := range map[string]struct {
		topic  []client.TopicOption
		option []client.ProducerOption
		rate   int64
	}{
		"BatchBytes":  {option: []client.ProducerOption{client.BatchBytes(usualRun)}},
		"max_backlog": {topic: []client.TopicOption{client.TopicMaxBacklog(1 << 20)}},
		// Larger runs would gain nothing there, and the messages of other partitions would wait behind them.
		"a link that is full": {rate: 2 << 20},
	} {
		runSubtest(t, name, func(t *testing.T) {
			b := newBulkLoad(t, brokertest.Options{}, c.topic...)
			b.rate.Store(c.rate)
			b.publish(producer(t, b.client, c.option...), 24*bulkPerMiB)
			require.Zero(t, b.largeRuns(usualRun))
		})
	}
}

func TestRunsShrinkWhenTheTopicGetsABacklogLimit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := newBulkLoad(t, brokertest.Options{})
		p := producer(t, b.client)
		b.publish(p, 24*bulkPerMiB)
		require.Positive(t, b.largeRuns(4*usualRun))
		_, err := b.admin.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingMaxBacklog, Value: 1 << 20}})
		require.NoError(t, err)
		time.Sleep(time.Minute) // the producer reads the topic's settings again
		b.publish(p, 1)
		before := b.largeRuns(usualRun)
		b.publish(p, 8*bulkPerMiB)
		require.Equal(t, before, b.largeRuns(usualRun))
	})
}

func TestRunsShrinkWhenTheLinkSlowsDown(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := newBulkLoad(t, brokertest.Options{})
		p := producer(t, b.client)
		b.publish(p, 24*bulkPerMiB)
		require.Positive(t, b.largeRuns(4*usualRun))
		b.rate.Store(1 << 20)
		b.publish(p, 24*bulkPerMiB)
		before := b.largeRuns(usualRun)
		b.publish(p, 8*bulkPerMiB)
		require.Equal(t, before, b.largeRuns(usualRun))
	})
}

func TestLargeRunsAreStoredOnceAcrossLostConnections(t *testing.T) {
	for name, shape := range map[string]func(*client.Message, int){"numbered": nil, "IDs": setID} {
		for _, cuts := range []int64{1, 6, 1000} { // with 1000, no large run is ever answered
			if shape != nil && cuts == 1000 { // a run with IDs is above usualRun from the start
				continue
			}
			runSubtest(t, name+"/"+strconv.FormatInt(cuts, 10), func(t *testing.T) {
				b := newBulkLoad(t, brokertest.Options{})
				b.shape = shape
				p := producer(t, b.client)
				b.publish(p, 12*bulkPerMiB)
				b.cutNext.Store(cuts)
				b.publish(p, 12*bulkPerMiB)
				require.Less(t, b.cutNext.Load(), cuts)
				require.EqualValues(t, b.sent, recordsIn(t, b.admin, "t"))
			})
		}
	}
}

func littleMemory(o *server.Options) { o.InflightBytes, o.ConnInflightBytes = 4<<20, 1<<20 }

// A run that the broker cannot read would stall the connection and then end it, which fails messages without retries.
func TestRunsGrowOnlyAsFarAsTheBrokerCanReadThem(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := newBulkLoad(t, brokertest.Options{Server: littleMemory})
		b.publish(producer(t, b.client, client.NoRetry(), client.MaxInFlight(4)), 24*bulkPerMiB)
		require.Positive(t, b.largeRuns(usualRun))
		require.Zero(t, b.largeRuns(1<<20))
	})
}

// withoutRunLimit is a connection whose response to HELLO allows runs of any valid size.
type withoutRunLimit struct {
	net.Conn
	input io.Reader
}

func (c *withoutRunLimit) Read(b []byte) (int, error) {
	if c.input == nil {
		var h protocol.Header
		if _, err := io.ReadFull(c.Conn, h[:]); err != nil {
			return 0, err
		}
		payload := make([]byte, h.PayloadSize())
		if _, err := io.ReadFull(c.Conn, payload); err != nil {
			return 0, err
		}
		var hello protocol.HelloReply
		if err := hello.Decode(payload); err != nil {
			return 0, err
		}
		hello.MaxRun = protocol.MaxRun
		c.input = io.MultiReader(bytes.NewReader(hello.AppendTo(h[:])), c.Conn)
	}
	return c.input.Read(b)
}

func TestABrokerWithLittleMemoryGetsLargeRunsInParts(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := newBulkLoad(t, brokertest.Options{Server: littleMemory})
		unaware := open(t, b.broker.Addr(), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := b.dial(ctx, network, addr)
			return &withoutRunLimit{Conn: nc}, err
		}))
		p := producer(t, unaware)
		b.publish(p, 1)
		b.publish(p, 24*bulkPerMiB)
		tooLarge := b.largeRuns(1 << 20)
		require.Positive(t, tooLarge)
		b.publish(p, 24*bulkPerMiB)
		require.Equal(t, tooLarge, b.largeRuns(1<<20), "the producer tries no more of them")
		require.EqualValues(t, b.sent, recordsIn(t, b.admin, "t"))
	})
}

func TestARefusedLargeRunIsSentAgainInSmallerOnes(t *testing.T) {
	for _, code := range []protocol.Code{protocol.Throttled, protocol.Quota, protocol.TooLarge, protocol.NotLeader} {
		runSubtest(t, code.Name(), func(t *testing.T) {
			b := newBulkLoad(t, brokertest.Options{})
			p := producer(t, b.client)
			b.publish(p, 24*bulkPerMiB)
			time.AfterFunc(3*bulkRoundTrip/2, func() { b.broker.Fail("PRODUCE", 1, code) })
			b.publish(p, 24*bulkPerMiB)
			require.Zero(t, b.broker.ToFail("PRODUCE"))
			require.EqualValues(t, b.sent, recordsIn(t, b.admin, "t"))
		})
	}
}

// newClusterLoad is newBulkLoad for three nodes, and a user with these quotas.
func newClusterLoad(t *testing.T, quotas access.Quotas) (*bulkLoad, *clustertest.Cluster) {
	c := clustertest.Start(t, clustertest.WithAuth(t))
	b := &bulkLoad{T: t, admin: c.Client(client.User("root", "secret"))}
	b.network = c.Dial
	_, err := b.admin.EnsureTopic(t.Context(), "t", client.TopicPartitions(1))
	require.NoError(t, err)
	user := access.UserChange{New: true, Roles: new(access.RoleAdmin), Password: new("bulk secret"), Quotas: &quotas}
	_, err = b.admin.PutUser(t.Context(), "bulk", user)
	require.NoError(t, err)
	c.Settle()
	b.client = c.Client(client.Dialer(b.dial), client.Routing(true), client.User("bulk", "bulk secret"))
	return b, c
}

func TestLargeRunsAreStoredOnceAcrossLeaderChanges(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, c := newClusterLoad(t, access.Quotas{})
		p := producer(t, b.client)
		for _, change := range []func(leader *clustertest.Node){
			func(leader *clustertest.Node) { c.Transfer("t", 0, c.Others(leader)[0]) },
			(*clustertest.Node).Kill,
		} {
			leader, before := c.Leader("t", 0), b.largeRuns(usualRun)
			var publishing sync.WaitGroup
			publishing.Go(func() { b.publish(p, 24*bulkPerMiB) })
			for waited := 0; b.largeRuns(usualRun) == before; waited++ {
				require.Less(t, waited, 100, "round trips without a large run")
				testenv.Sleep(bulkRoundTrip)
			}
			testenv.Sleep(bulkRoundTrip) // they arrive
			change(leader)
			publishing.Wait()
		}
		require.EqualValues(t, b.sent, recordsIn(t, b.admin, "t"))
	})
}

func TestRunsStayUsualAfterARateQuotaHasRefusedALargeOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, _ := newClusterLoad(t, access.Quotas{Bytes: 6 << 20})
		p := producer(t, b.client)
		b.publish(p, 16*bulkPerMiB)
		large := b.largeRuns(usualRun)
		require.Positive(t, large)
		testenv.Sleep(2 * time.Second) // the quota allows a burst again
		b.publish(p, 12*bulkPerMiB)
		require.Equal(t, large, b.largeRuns(usualRun))
	})
}
