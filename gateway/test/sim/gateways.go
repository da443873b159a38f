package sim

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// gateways are the gateways of one workload.
type gateways struct {
	*network
	name       string // of the workload
	addrs      []string
	inEachNode bool // the gateway at each address runs in the node with the same index
	inProcess  bool // each gateway runs in the process of some node
	newServer  newServer
	running    context.Context // ends with the run
	processes  []*gateway      // the latest at each address; only the loop of the faults changes it

	// beforeWrite may hold what a gateway sends to a node; nil = nothing is held. It is set before the first client starts.
	beforeWrite func(*workload.DelayingConn, []byte)
}

// newServer makes the server of a gateway.
type newServer func(g *gateway, broker *upstream.Broker, log *slog.Logger) (server, error)

// server is a listener of one protocol.
type server interface {
	Serve(net.Listener) error
	Shutdown(context.Context) error
}

// gateway is one process.
type gateway struct {
	*host
	addr   string
	peers  []string // the addresses of all gateways
	node   uint64   // the ID that it tells its peers; 0 = none
	server server
	ended  chan struct{}

	mu       sync.Mutex
	upstream []net.Conn
	stranded bool // it reaches no node
}

// startGateways starts one or two gateways, or one in each node, at ports from the given one.
func startGateways(e *workload.Env, name string, port int, newServer newServer) (*gateways, error) {
	n, err := newNetwork(e, name)
	if err != nil {
		return nil, err
	}
	all := &gateways{network: n, name: name, newServer: newServer, running: lifetime(e)}
	count := workload.Pick(e.Choices, name+".gateways", 60, 1, 2)
	all.inEachNode = len(e.NodeIDs) > 1 && e.On(name+".in_each_node", 25)
	if all.inEachNode {
		count = len(e.NodeIDs)
		e.Reach("gateway in each node")
	}
	all.inProcess = all.inEachNode || e.On(name+".in_process", 25)
	for i := range count {
		all.addrs = append(all.addrs, fmt.Sprint("127.0.0.1:", port+i))
	}
	all.processes = make([]*gateway, len(all.addrs))
	for i := range all.addrs {
		if err := all.start(i); err != nil {
			return nil, err
		}
	}
	if e.Auth {
		e.Reach("login through a gateway")
	}
	return all, nil
}

// lifetime returns a context that ends with the run.
func lifetime(e *workload.Env) context.Context {
	running := make(chan context.Context)
	e.Go(func(ctx context.Context) { running <- ctx })
	return <-running
}

// newClient returns a process for a client.
func (all *gateways) newClient(name string) *host { return all.newHost(all.running, name) }

// start starts the gateway at an address.
func (all *gateways) start(index int) (err error) {
	e := all.env
	g := &gateway{addr: all.addrs[index], peers: all.addrs, ended: make(chan struct{})}
	g.host = all.newHost(all.running, fmt.Sprint(all.name, "-gw-", index))
	first := e.Rand(g.name).IntN(len(e.Addrs))
	if all.inEachNode {
		first = index
		g.node = e.NodeIDs[index]
	}
	config := upstream.Config{
		Addr: strings.Join(slices.Concat(e.Addrs[first:], e.Addrs[:first]), ","),
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			return all.dialBroker(ctx, g, network, addr)
		},
		NoRouting: e.On(all.name+".no_routing", 20),
	}
	if all.inProcess {
		config.Local = func(ctx context.Context, from *inproc.Origin) (net.Conn, error) {
			return g.dialInMemory(ctx, first, from)
		}
	}
	if e.TLS != nil {
		config.TLS = func() (*tls.Config, error) { return e.TLS.Clone(), nil }
	}
	listener, err := all.fabric.Listen(g.number, g.addr)
	if err != nil {
		return err
	}
	if all.serverTLS != nil {
		listener = tlsio.NewListener(listener, all.serverTLS, nil)
	} else {
		listener = watchedListener{listener, e}
	}
	log := slog.New(slog.NewTextHandler(g, &slog.HandlerOptions{Level: slog.LevelWarn}))
	if g.server, err = all.newServer(g, upstream.New(config), log); err != nil {
		_ = listener.Close() // it has accepted nothing
		return err
	}
	e.Go(func(context.Context) { _ = g.server.Serve(listener) }) // it fails when the process ends
	e.Go(func(context.Context) {
		defer close(g.ended)
		<-g.alive.Done()
		_ = listener.Close() // an orderly stop has closed it
		g.disconnect()
		g.disconnectBroker()
		_ = g.server.Shutdown(g.alive) // it reports that it did not wait
	})
	all.processes[index] = g
	g.note("starts")
	return nil
}

// Write adds a line of the gateway's log to the history.
func (g *gateway) Write(line []byte) (int, error) {
	_, text, _ := strings.Cut(strings.TrimSpace(string(line)), " ") // without its time
	g.note("%s", text)
	return len(line), nil
}

func (all *gateways) dialBroker(ctx context.Context, g *gateway, network, addr string) (net.Conn, error) {
	conn, err := all.env.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	if all.beforeWrite != nil {
		conn = &workload.DelayingConn{Conn: conn, BeforeWrite: all.beforeWrite}
	}
	return g.own(conn)
}

// dialInMemory connects to a node as millrace-gateway server does. While that node is down or removed, the gateway takes
// the next one, and so stands for the gateway of that node.
func (g *gateway) dialInMemory(ctx context.Context, node int, from *inproc.Origin) (conn net.Conn, err error) {
	e := g.network.env
	for i := range e.InMemory {
		if conn, err = e.InMemory[(node+i)%len(e.InMemory)](ctx, from); err == nil {
			e.Reach("gateway in a node's process")
			return g.own(conn)
		}
	}
	return nil, err
}

// own makes a connection to a node end with the gateway's process.
func (g *gateway) own(conn net.Conn) (net.Conn, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.alive.Err() != nil || g.stranded {
		_ = conn.Close() // nothing was written
		return nil, net.ErrClosed
	}
	g.upstream = append(g.upstream, conn)
	return conn, nil
}

// disconnectBroker closes the gateway's connections to the nodes.
func (g *gateway) disconnectBroker() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, conn := range g.upstream {
		_ = conn.Close() // the gateway may have closed it
	}
	g.upstream = nil
}

// crash ends the process as kill -9 does.
func (g *gateway) crash() {
	g.disconnectBroker()
	g.exit()
}

// stop ends the process as SIGTERM does.
func (g *gateway) stop() {
	const drainTimeout = 5 * time.Second
	ctx, cancel := context.WithTimeout(g.alive, drainTimeout)
	defer cancel()
	err := g.server.Shutdown(ctx)
	g.note("has stopped, error %v", err)
	g.exit()
}

// gatewayFault is something that can happen to a gateway or its clients.
type gatewayFault struct {
	name   string
	inject func(g *gateway, rng *rand.Rand)
}

func gatewayFaults() []gatewayFault {
	return []gatewayFault{
		{"kill_gateway", func(g *gateway, _ *rand.Rand) { g.crash() }},
		{"stop_gateway", func(g *gateway, _ *rand.Rand) { g.stop() }},
		{"disconnect_clients", func(g *gateway, _ *rand.Rand) { g.disconnect() }},
		{"disconnect_broker", func(g *gateway, _ *rand.Rand) { g.disconnectBroker() }},
		{"lose_responses", loseResponses},
		{"isolate_process", isolateProcess},
		{"lose_brokers", loseBrokers},
	}
}

// loseBrokers keeps a running gateway from every node, often for long enough that another one takes over its clients.
func loseBrokers(g *gateway, rng *rand.Rand) {
	g.setStranded(true)
	defer g.setStranded(false)
	g.disconnectBroker()
	workload.Sleep(g.alive, workload.Between(rng, 2*time.Second, 8*time.Second))
}

func (g *gateway) setStranded(stranded bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stranded = stranded
}

// loseResponses lets requests take effect, and closes the connections before their clients have the responses.
func loseResponses(g *gateway, rng *rand.Rand) {
	clients := slices.DeleteFunc(g.network.living(), func(h *host) bool { return h == g.host })
	g.isolate(true, false)
	workload.Sleep(g.alive, workload.Between(rng, 0, time.Second))
	for _, h := range clients {
		h.disconnect()
	}
}

// isolateProcess makes a client or a gateway silent. What it has sent meanwhile arrives afterwards.
func isolateProcess(g *gateway, rng *rand.Rand) {
	h := workload.OneOf(rng, append(g.network.living(), g.host)...)
	h.note("is isolated")
	h.isolate(true, true)
	workload.Sleep(g.alive, workload.Between(rng, 0, 8*time.Second))
}

// startFaults makes gateways and their connections fail until the load stops. Each fault ends before the next begins.
func (all *gateways) startFaults() {
	e := all.env
	if !e.On(all.name+".gateway_faults", 65) {
		return
	}
	faults := slices.DeleteFunc(gatewayFaults(), func(f gatewayFault) bool { return !e.On(all.name+"."+f.name, 60) })
	if len(faults) == 0 {
		return
	}
	e.Repeat(all.name+" faults", 2500*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		f, index := workload.OneOf(rng, faults...), rng.IntN(len(all.addrs))
		g := all.processes[index]
		e.Note("fault", "%s of %s", f.name, g.name)
		e.Reach("fault " + f.name)
		e.Disturb()
		f.inject(g, rng)
		workload.Sleep(ctx, workload.Between(rng, 0, workload.OneOf(rng, 100*time.Millisecond, 3*time.Second)))
		all.fabric.Heal()
		if g.alive.Err() != nil && ctx.Err() == nil {
			<-g.ended
			err := all.start(index)
			e.Require(err == nil, "gateway/start", "%s does not start: %v", g.name, err)
		}
	})
}
