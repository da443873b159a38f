package cluster_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

var lastPodIP atomic.Uint32

// pods is a cluster whose nodes have names, and a new IP address at each start. Its DNS caches every answer for ever,
// so a test that waits for the cache fails.
type pods struct {
	*clustertest.Cluster
	names []string

	mu        sync.Mutex
	published map[string]string // the current address of each name
	cache     map[string]string // "" = the name does not exist
	gone      map[string]bool   // addresses that drop all packets
	warnings  []string
}

func newPods(t *testing.T) *pods {
	p := &pods{published: map[string]string{}, cache: map[string]string{}, gone: map[string]bool{}}
	p.Cluster = clustertest.New(t, clustertest.Options{
		NoTunnel: true, // the nodes have to find each other directly
		Cluster:  p.configure,
		Handler:  func(*clustertest.Node) slog.Handler { return p.handler() },
	})
	for i := range 3 {
		p.names = append(p.names, fmt.Sprintf("pod-%d:7656", i))
		p.move(p.NewNode())
	}
	return p
}

func (p *pods) handler() slog.Handler {
	return slog.NewTextHandler(p, &slog.HandlerOptions{Level: slog.LevelWarn})
}

func (p *pods) Write(line []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.warnings = append(p.warnings, string(line))
	return len(line), nil
}

// move gives a node that is not running a new IP address.
func (p *pods) move(n *clustertest.Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gone[n.Peer] = true
	number := lastPodIP.Add(1)
	n.Peer = fmt.Sprintf("10.77.%d.%d:7656", number/256, number%256)
}

func (p *pods) publish(name, addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.published[name] = addr
}

func (p *pods) resolve(addr string) (resolved string, gone bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if slices.Contains(p.names, addr) {
		if _, cached := p.cache[addr]; !cached {
			p.cache[addr] = p.published[addr]
		}
		addr = p.cache[addr]
	}
	return addr, p.gone[addr]
}

func (p *pods) configure(n *clustertest.Node, o *cluster.Options) {
	from := netip.MustParseAddrPort(n.Peer).Addr()
	o.Peer, o.Seeds = p.names[n.Index], p.names
	o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		resolved, gone := p.resolve(addr)
		if resolved == "" {
			return nil, &net.DNSError{Err: "no such host", Name: addr, IsNotFound: true}
		}
		if gone {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return memnet.DialFrom(ctx, from, resolved)
	}
}

// found starts each node after its delay, and returns once they are one cluster. As in Kubernetes, a name is
// published a second after its pod has started.
func (p *pods) found(t *testing.T, delays ...time.Duration) {
	var results []chan error
	for i, n := range p.Nodes {
		result := make(chan error, 1)
		results = append(results, result)
		o := cluster.Options{Disk: n.Disk, Log: slog.New(p.handler())}
		p.configure(n, &o)
		time.AfterFunc(delays[i]+time.Second, func() { p.publish(p.names[i], n.Peer) })
		time.AfterFunc(delays[i], func() {
			l, err := memnet.Listen(n.Peer)
			if err == nil {
				err = cluster.Bootstrap(t.Context(), o, l, func() error { return nil })
			}
			result <- err
		})
	}
	p.Await("all nodes to join", func() bool {
		for i, result := range results {
			if len(result) > 0 {
				require.NoError(t, <-result)
				p.Nodes[i].Start()
			}
		}
		return len(p.Others(nil)) == len(p.Nodes)
	})
	p.Settle()
}

func TestFoundingNeedsNoExpiryOfDNSAndLogsNoWarning(t *testing.T) {
	const late = 5 * time.Second
	for _, delays := range [][]time.Duration{{0, 0, 0}, {0, late, late}, {late, 0, late}, {late, late, 0}} {
		t.Run(fmt.Sprint(delays), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				p := newPods(t)
				p.found(t, delays...)
				testenv.Sleep(20 * time.Second)
				require.Empty(t, p.warnings)
			})
		})
	}
}

// The last node to restart finds no other through DNS, and none finds it.
func TestRollingRestartNeedsNoExpiryOfDNS(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := newPods(t)
		p.found(t, 0, 0, 0)
		create(t, p.Client(), "orders", 1)
		for _, n := range slices.Backward(p.Nodes) {
			n.Stop()
			p.move(n)
			n.Start()
			p.Await("the node to be in sync", func() bool { return n.Member.Synced(t.Context()) == nil })
			p.Settle()

			// A client that is sent to the restarted node's old address is served through another node.
			p.Transfer("orders", 0, n)
			staleDial := func(ctx context.Context, network, addr string) (net.Conn, error) {
				if addr == n.Addr {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return p.Dial(ctx, network, addr)
			}
			publish(t, p.Others(n)[0].Client(client.Dialer(staleDial), client.Routing(true)), "orders", 0, 1)
		}
	})
}
