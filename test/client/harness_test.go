package client_test

import (
	"context"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// Tests run in virtual time (testenv.Run) unless they are marked with package system. The bubble fails a
// test that leaves a goroutine behind, so closing a client is all that the helpers need to do.

// patience bounds every wait, so that a test that hangs fails with a message.
const patience = 2 * time.Minute

// onMemnet connects a client through the in-memory network.
var onMemnet = client.Dialer(memnet.Dial)

// within returns a context that ends when the test has waited too long.
func within(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	t.Cleanup(cancel)
	return ctx
}

// runSubtest runs a subtest in a bubble of its own.
func runSubtest(t *testing.T, name string, test func(t *testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { testenv.Run(t, test) })
}

// listenScript starts a scripted broker on the in-memory network.
func listenScript(t *testing.T) *clienttest.Script {
	t.Helper()
	return clienttest.ListenWith(t, memnet.Listen)
}

// open connects through the in-memory network. The client is closed with the test, and may have
// undelivered messages then.
func open(t testing.TB, addr string, opts ...client.Option) *client.Client {
	t.Helper()
	c, err := client.Open(within(t), addr, append([]client.Option{onMemnet}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// another is open for a client that must close without an error.
func another(t testing.TB, addr string, opts ...client.Option) *client.Client {
	t.Helper()
	c := open(t, addr, opts...)
	t.Cleanup(func() { assert.NoError(t, c.Close()) })
	return c
}

// openTCP starts a broker on real files and sockets, and connects to it with the default dialer.
func openTCP(t testing.TB) (*brokertest.Broker, *client.Client) {
	t.Helper()
	b := brokertest.Start(t)
	c, err := client.Open(within(t), b.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.Close()) })
	return b, c
}

func producer(t testing.TB, c *client.Client, opts ...client.ProducerOption) *client.Producer {
	t.Helper()
	p, err := c.NewProducer(opts...)
	require.NoError(t, err)
	return p
}

func message(value string) client.Message {
	return client.Message{Topic: "t", Value: []byte(value)}
}

// recordsIn counts the records of a topic in all partitions.
func recordsIn(t testing.TB, c *client.Client, topic string) (n uint64) {
	t.Helper()
	info, err := c.DescribeTopic(within(t), topic)
	require.NoError(t, err)
	for _, p := range info.Partitions {
		n += p.End
	}
	return n
}

// brokerStat returns one of the broker's counters, which must exist.
func brokerStat(t testing.TB, b *brokertest.Broker, name string) uint64 {
	t.Helper()
	stats := b.Server.Stats()
	i := slices.IndexFunc(stats, func(s protocol.Stat) bool { return s.Name == name })
	require.NotEqual(t, -1, i, "the broker has no counter %q", name)
	return stats[i].Value
}

// bubbleGoroutines counts the goroutines of the caller's bubble once they are all blocked.
func bubbleGoroutines(t *testing.T) int {
	t.Helper()
	synctest.Wait()
	buf := make([]byte, 4<<20)
	n := strings.Count(string(buf[:runtime.Stack(buf, true)]), ", synctest bubble ")
	require.Positive(t, n, "the runtime no longer marks the goroutines of a bubble this way")
	return n
}
