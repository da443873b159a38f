package workload

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol"
)

// Process is a client program, which can lose its connections or be killed.
type Process struct {
	*client.Client
	Name  string
	Alive context.Context // ends when it is killed, or with the run

	env   *Env
	kill  context.CancelFunc
	proxy atomic.Pointer[slowProxy] // nil = none

	largestRun atomic.Uint32 // bytes, of the runs with which a write began

	mu               sync.Mutex
	conns            []*DelayingConn
	producers        []*client.Producer
	dials            int // that have succeeded
	unreachableUntil time.Time
	stalledUntil     time.Time
}

// Connect starts a process, and waits until it reaches a node. It prefers a random node, and may route to leaders.
func (e *Env) Connect(ctx context.Context, name string, options ...client.Option) (*Process, error) {
	return e.connect(ctx, name, e.Addrs, options...)
}

// ConnectTo starts a process that uses only the node with the given address.
func (e *Env) ConnectTo(ctx context.Context, name, addr string) (*Process, error) {
	return e.connect(ctx, name, []string{addr}, client.Routing(false))
}

func (e *Env) connect(ctx context.Context, name string, nodes []string, options ...client.Option) (*Process, error) {
	p := &Process{Name: name, env: e}
	p.Alive, p.kill = context.WithCancel(e.running)
	rng := e.Rand("process " + name)
	first := rng.IntN(len(nodes))
	addrs := strings.Join(slices.Concat(nodes[first:], nodes[:first]), ",")
	routing := e.On("routing", 70) && rng.IntN(4) > 0
	options = slices.Concat([]client.Option{client.Name(name), client.Dialer(p.dial), client.Routing(routing)}, e.Options, options)
	if e.On("poisoned_buffers", 50) { // a record that is used too late is then no longer intact
		ctx = invariants.WithPoison(ctx)
	}
	err := Eventually(ctx, func() (err error) {
		p.Client, err = client.Open(ctx, addrs, options...)
		return err
	})
	if err != nil {
		p.kill()
		return nil, err
	}
	e.goroutines.Go(func() {
		<-p.Alive.Done()
		p.Exit()
		p.discardMessages()
		_ = p.Close() // it has no connection left
	})
	return p, nil
}

func (p *Process) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := p.env.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.Alive.Err() != nil || time.Now().Before(p.unreachableUntil) {
		_ = conn.Close() // nothing was written
		return nil, net.ErrClosed
	}
	delaying := &DelayingConn{Conn: conn, BeforeWrite: p.beforeWrite, beforeRead: p.awaitEndOfStall}
	p.conns = append(p.conns, delaying)
	p.dials++
	return delaying, nil
}

func (p *Process) beforeWrite(c *DelayingConn, b []byte) {
	if len(b) >= protocol.HeaderSize && protocol.HeaderOf(b).Magic() == protocol.MagicProduce {
		p.largestRun.Store(max(p.largestRun.Load(), protocol.HeaderOf(b).RunBytes()))
	}
	if proxy := p.proxy.Load(); proxy != nil {
		proxy.beforeWrite(c)
	}
}

// NewProducer is that of the client, for a producer that never gives up if the run says so.
func (p *Process) NewProducer(options ...client.ProducerOption) (*client.Producer, error) {
	if p.env.patient {
		options = append(slices.Clip(options), client.DeliveryTimeout(longestStall))
	}
	producer, err := p.Client.NewProducer(options...)
	if err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.producers = append(p.producers, producer)
	}
	return producer, err
}

// discardMessages fails what the producers of a dead process have buffered, which Client.Close would try to send.
func (p *Process) discardMessages() {
	p.mu.Lock()
	producers := p.producers
	p.mu.Unlock()
	for _, producer := range producers {
		_ = producer.Close(p.Alive) // the histories have the outcomes
	}
}

// Disconnect closes the connections of the process, which then reconnects.
func (p *Process) Disconnect() {
	p.env.Disturb()
	p.env.Note(p.Name, "loses its connections")
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closeConnsLocked()
}

// Cut is Disconnect, after which the process cannot connect for d.
func (p *Process) Cut(d time.Duration) {
	p.mu.Lock()
	p.unreachableUntil = time.Now().Add(d)
	p.mu.Unlock()
	p.Disconnect()
}

// Kill ends the process as kill -9 does: it sends nothing more.
func (p *Process) Kill() {
	p.env.Disturb()
	p.env.Note(p.Name, "is killed")
	p.Exit()
}

// Exit is Kill for a process that has finished its work, so that it is no fault.
func (p *Process) Exit() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closeConnsLocked()
	p.kill()
}

func (p *Process) closeConnsLocked() {
	for _, conn := range p.conns {
		_ = conn.Close() // the client may have closed it
	}
	p.conns = nil
}

// Ask is raw.Client.Ask.
func (p *Process) Ask(
	ctx context.Context, op protocol.Opcode, key string,
	ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error },
) error {
	return raw.Of(p.Client).Ask(ctx, op, key, ask, answer)
}
