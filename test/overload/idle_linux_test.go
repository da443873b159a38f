package overload

import (
	"bufio"
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var (
	idleClients = flag.Int("idle.clients", 10_000, "clients that connect and wait")
	idleMemory  = flag.Int64("idle.memory", 256, "MiB of each node's container")
)

// idleAtOnce is how many idle clients connect at a time. Storms have a test of their own.
const idleAtOnce = 16

// idleLoad is the clients of one kind that wait for messages of the topic "jobs".
type idleLoad struct {
	*cluster
	t         *testing.T
	observers []*client.Client // one for each node
	running   sync.WaitGroup

	refused, received atomic.Int64
}

func TestIdleClients(t *testing.T) {
	overloadTest(t)
	for _, kind := range []struct {
		name       string
		partitions int
		least      int // clients that must be served
		connect    func(*idleLoad) (served int)
	}{
		{"http", 32, *idleClients / 2, (*idleLoad).httpWorkers},
		{"events", 3, *idleClients / 2, (*idleLoad).eventStreams},
		{"routed", 3, *idleClients / 2, (*idleLoad).routedWorkers},
		{"forwarded", 3, *idleClients / 3, (*idleLoad).forwardedWorkers},
		{"wide", 256, 1, (*idleLoad).routedWorkers},
	} {
		t.Run(kind.name, func(t *testing.T) {
			l := newIdleLoad(t, kind.partitions)
			producer, err := l.open(t).NewProducer()
			require.NoError(t, err)
			_, err = producer.Send(t.Context(), client.Message{Topic: "other"}) // connects it
			require.NoError(t, err)

			served := kind.connect(l)
			t.Logf("%d clients are served, after %d refusals", served, l.refused.Load())
			_, err = producer.Send(t.Context(), client.Message{Topic: "jobs", Value: []byte("job")})
			require.NoError(t, err)
			system.Await(t, "a connected client to get the message", func() bool { return l.received.Load() > 0 })
			l.checkMemory()
			require.GreaterOrEqual(t, served, kind.least)
		})
	}
}

func newIdleLoad(t *testing.T, partitions int) *idleLoad {
	l := &idleLoad{cluster: startCluster(t, limits{memory: *idleMemory << 20}), t: t}
	t.Cleanup(l.running.Wait)
	for i := range l.nodes {
		l.observers = append(l.observers, l.openAt(i))
	}
	admin := l.observers[0]
	_, err := admin.EnsureTopic(t.Context(), "other")
	require.NoError(t, err)
	_, err = admin.EnsureTopic(t.Context(), "jobs", client.TopicPartitions(partitions))
	require.NoError(t, err)
	q, err := admin.Queue("jobs", "workers")
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	l.nodes.AwaitSync(t)
	return l
}

// openAt returns a client that connects only to one node.
func (l *idleLoad) openAt(node int) *client.Client {
	only := *l.cluster
	only.nodes = l.nodes[node : node+1]
	return only.open(l.t, client.Routing(false))
}

func (l *idleLoad) stat(node int, name string) uint64 {
	stats, err := l.observers[node].Stats(l.t.Context())
	require.NoError(l.t, err)
	return stats.Get(name)
}

func (l *idleLoad) sum(name string) (total uint64) {
	for i := range l.nodes {
		total += l.stat(i, name)
	}
	return total
}

func (l *idleLoad) checkMemory() {
	for i, n := range l.nodes {
		peak := memoryOf(l.t, n, "VmHWM") - memoryOf(l.t, n, "RssFile") // the kernel can reclaim the program's pages
		l.t.Logf("node %d: at most %d MiB; clients count %d of %d MiB", i+1, peak>>20,
			l.stat(i, "client_memory_bytes")>>20, l.stat(i, "client_memory_limit_bytes")>>20)
		assert.Less(l.t, peak, *idleMemory<<20)
	}
}

// routedWorkers starts fewer clients than the other loads, because each takes three of the test's 20,000 descriptors.
func (l *idleLoad) routedWorkers() int { return l.nativeWorkers(*idleClients/10*6, l.open(l.t)) }

func (l *idleLoad) forwardedWorkers() int { return l.nativeWorkers(*idleClients, l.observers...) }

// nativeWorkers starts up to n Go workers. Refused ones keep trying, so it stops after a few hundred refusals.
func (l *idleLoad) nativeWorkers(n int, clients ...*client.Client) (served int) {
	const enoughRefusals = 500
	handle := func(context.Context, *client.Delivery) error {
		l.received.Add(1)
		return nil
	}
	for started := 0; started < n && l.refused.Load() < enoughRefusals; {
		for range idleAtOnce {
			q, err := clients[started%len(clients)].Queue("jobs", "workers")
			require.NoError(l.t, err)
			l.running.Go(func() {
				if err := q.Work(l.t.Context(), 1, handle); l.t.Context().Err() == nil {
					l.t.Errorf("a worker has ended: %v", err)
				}
			})
			started++
		}
		system.Await(l.t, "workers to attach or be refused", func() bool {
			if s, err := l.observers[0].DescribeSubscription(l.t.Context(), "jobs", "workers"); err == nil {
				served = int(s.Consumers)
			}
			l.refused.Store(int64(l.sum("client_memory_refusals")))
			return served+int(l.refused.Load()) >= started
		})
	}
	return served
}

func (l *idleLoad) httpWorkers() int {
	return l.requests(http.MethodPost, "application/json", func(i int) string {
		return fmt.Sprint("/v1/topics/jobs/queues/workers/receive?wait=5m&consumer=worker-", i)
	})
}

func (l *idleLoad) eventStreams() int {
	return l.requests(http.MethodGet, "text/event-stream", func(int) string { return "/v1/topics/jobs/messages" })
}

// requests sends one request for each client, on a connection of its own.
func (l *idleLoad) requests(method, accept string, path func(i int) string) (served int) {
	concurrent.Range(*idleClients, idleAtOnce, func(i int) {
		addr := l.nodes[i%len(l.nodes)].API
		request, err := http.NewRequest(method, "https://"+addr+path(i), nil)
		if !assert.NoError(l.t, err) {
			return
		}
		request.SetBasicAuth(adminUser, adminPassword)
		request.Header.Set("Accept", accept)
		conn, err := tls.Dial("tcp", addr, l.tls)
		if !assert.NoError(l.t, err) {
			return
		}
		context.AfterFunc(l.t.Context(), func() { conn.Close() })
		assert.NoError(l.t, request.Write(conn))
		l.running.Go(func() { l.readAnswer(conn) })
	})
	time.Sleep(2 * time.Second) // for the last refusals
	return *idleClients - int(l.refused.Load())
}

// readAnswer counts a message or a refusal. Any other end before that of the test is a failure.
func (l *idleLoad) readAnswer(conn io.Reader) {
	var last string
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		last = lines.Text()
		switch {
		case strings.Contains(last, "no memory for more clients"):
			l.refused.Add(1)
			return
		case strings.Contains(last, `"job"`):
			l.received.Add(1)
			return
		}
	}
	if l.t.Context().Err() == nil {
		l.t.Errorf("a connection has ended after %q", last)
	}
}
