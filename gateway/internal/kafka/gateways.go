package kafka

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// node is a gateway, which clients see as a Kafka broker.
type node struct {
	id   int32
	host string
	port int32

	member uint64 // its Config.Node, while it can serve; set by conn.nodes
}

func parseNode(id int32, addr string) (node, error) {
	host, port, err := net.SplitHostPort(addr)
	n, bad := strconv.ParseUint(port, 10, 16)
	if err != nil || bad != nil || host == "" || n == 0 {
		return node{}, fmt.Errorf("the advertised Kafka address %q is not HOST:PORT", addr)
	}
	return node{id: id, host: host, port: int32(n)}, nil
}

// gateways knows which gateways are up. Any of them serves any partition, so their views need not agree.
type gateways struct {
	listed    atomic.Pointer[[]*gateway] // replaced as a whole; see all
	advertise string
	discover  func() []string // nil = the list never changes
	dial      func(context.Context, string) (net.Conn, error)
	log       *slog.Logger
}

type gateway struct {
	node
	addr   string
	self   bool
	down   atomic.Bool
	unable atomic.Bool   // it has answered that it cannot serve
	runsIn atomic.Uint64 // the node in its last answer to a probe
}

func newGateways(config Config, log *slog.Logger) (*gateways, error) {
	g := &gateways{advertise: config.Advertise, discover: config.Discover, dial: config.DialGateway, log: log}
	if g.dial == nil {
		g.dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		}
	}
	if g.discover != nil {
		if _, err := parseNode(0, config.Advertise); err != nil {
			return nil, err
		}
		g.listed.Store(new(g.discovered(nil)))
		return g, nil
	}
	addrs := slices.Compact(slices.Sorted(slices.Values(config.Gateways)))
	if len(addrs) == 0 && config.Advertise != "" {
		addrs = []string{config.Advertise}
	}
	if len(addrs) > 0 && !slices.Contains(addrs, config.Advertise) {
		return nil, fmt.Errorf("the list of gateways %q lacks this gateway's advertised address %q", addrs, config.Advertise)
	}
	var all []*gateway
	for i, addr := range addrs {
		n, err := parseNode(int32(i+1), addr)
		if err != nil {
			return nil, err
		}
		all = append(all, &gateway{node: n, addr: addr, self: addr == config.Advertise})
	}
	g.listed.Store(&all)
	return g, nil
}

// all returns every gateway, up or down. It is empty if no address is advertised.
func (g *gateways) all() []*gateway { return *g.listed.Load() }

// watch probes the other gateways until ctx ends.
func (g *gateways) watch(ctx context.Context, running *sync.WaitGroup) {
	for _, other := range g.all() {
		running.Go(func() { g.keepChecking(ctx, other) })
	}
	if g.discover != nil {
		running.Go(func() { g.keepDiscovering(ctx, running) })
	}
}

// keepChecking probes another gateway until ctx ends or it leaves the list.
func (g *gateways) keepChecking(ctx context.Context, other *gateway) {
	for !other.self && ctx.Err() == nil && slices.Contains(g.all(), other) {
		g.check(ctx, other)
		_ = concurrent.Sleep(ctx, probeInterval) // the loop checks ctx
	}
}

// check probes another gateway and records its state, from which this gateway decides where to send clients. A proxy
// may drop the answer, so a missing one is followed by a second test (see requireHeld). A change between up and down is
// logged.
func (g *gateways) check(ctx context.Context, other *gateway) {
	answer, err := g.probe(ctx, other.addr)
	if err == nil && answer == noAnswer {
		err = g.requireHeld(ctx, other.addr)
	}
	if err == nil {
		other.unable.Store(answer == answerUnable)
		other.runsIn.Store(answer.member())
	}
	if down := err != nil; ctx.Err() == nil && other.down.Swap(down) != down {
		g.log.Info("another gateway changed its state", "gateway", other.addr, "up", !down, "error", err)
	}
}

// anotherCanServe reports whether clients have a working alternative to this gateway.
func (g *gateways) anotherCanServe() bool {
	return slices.ContainsFunc(g.all(), func(other *gateway) bool {
		return !other.self && !other.down.Load() && !other.unable.Load()
	})
}

// checkAll probes, in parallel, the other gateways that are believed to be up. FindCoordinator calls it so as not to
// name a gateway that has failed since the last periodic probe.
func (g *gateways) checkAll(ctx context.Context) {
	all := g.all()
	native.InParallel(len(all), 1, func(i int) {
		if other := all[i]; !other.self && !other.down.Load() {
			g.check(ctx, other)
		}
	})
}

// nodes is a list of gateways that is not empty.
type nodes []node

// nodes returns the gateways that are up, which Kafka clients see as the brokers of the cluster, and separately this
// gateway. If no address is advertised, the list has only the local address to which the client connected.
func (c *conn) nodes() (up nodes, self node) {
	for _, g := range c.server.gateways.all() {
		n := g.node
		// member is the node in whose process the gateway runs, so that clients can be sent to the gateway of a leader.
		n.member = g.runsIn.Load()
		if g.self {
			n.member = c.server.probeAnswer().member()
			self = n
		}
		if !g.down.Load() {
			up = append(up, n)
		}
	}
	if len(up) == 0 {
		self, _ = parseNode(1, c.nc.LocalAddr().String()) // a TCP address always parses
		up = nodes{self}
	}
	return up, self
}

// choose returns the gateway for a partition of the topic name, or for the group name with partition 0. It uses
// rendezvous hashing: each gateway gets a pseudo-random weight and the highest wins. So when a gateway fails or
// returns, only its own share moves.
func (up nodes) choose(name string, partition int32) (chosen node) {
	seed, highest := xxhash.Sum64String(name)+uint64(partition), uint64(0)
	for _, n := range up {
		weight := (seed ^ uint64(n.id)<<32) * 0x9E3779B97F4A7C15
		if weight = (weight ^ weight>>29) * 0xBF58476D1CE4E5B9; weight >= highest {
			chosen, highest = n, weight
		}
	}
	return chosen
}
