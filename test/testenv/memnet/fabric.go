package memnet

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// Fabric is a network of numbered hosts whose links can be cut, one direction at a time. A cut link is silent, like
// one that drops packets: bytes and hang-ups arrive after it is healed, and dialing waits. The zero value is ready.
type Fabric struct {
	// Latency, if it is set before the first Dial, returns the time that a write takes to arrive.
	Latency func() time.Duration

	mu      sync.Mutex
	hosts   map[string]int // by listening address
	cuts    map[[2]int]bool
	mtus    map[[2]int]int        // bytes, for the links that drop large packets
	delays  map[int]time.Duration // by host; see Delay
	ends    []end
	changed chan struct{} // closed when a link is healed
}

// end is the end of a connection at host at, whose other end is at host from.
type end struct {
	*Conn
	from, at int
}

// Listen is the package's Listen for a host.
func (f *Fabric) Listen(host int, addr string) (net.Listener, error) {
	l, err := Listen(addr)
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hosts == nil {
		f.hosts = map[string]int{}
	}
	f.hosts[l.Addr().String()] = host
	return l, nil
}

// Dial connects from a host to an address that Listen returned.
func (f *Fabric) Dial(ctx context.Context, host int, addr string) (net.Conn, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	to := f.hosts[addr]
	if roundTrip := 2 * f.delay(host, to); roundTrip > 0 {
		f.mu.Unlock()
		_ = concurrent.Sleep(ctx, roundTrip) // Dial checks the context
		f.mu.Lock()
	}
	for ctx.Err() == nil && (f.cuts[[2]int{host, to}] || f.cuts[[2]int{to, host}]) {
		if f.changed == nil {
			f.changed = make(chan struct{})
		}
		changed := f.changed
		f.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		f.mu.Lock()
	}
	nc, err := Dial(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	c := nc.(*Conn)
	configure := func() {
		c.pair.latency, c.pair.delay = f.Latency, f.delay(host, to)
		c.mtu = f.mtus[[2]int{to, host}]
		c.peer.mtu = f.mtus[[2]int{host, to}]
	}
	_ = c.update("set", configure) // a new connection is open
	f.ends = append(slices.DeleteFunc(f.ends, end.isClosed), end{c, to, host}, end{c.peer, host, to})
	return c, nil
}

func (e end) isClosed() bool {
	e.pair.mu.Lock()
	defer e.pair.mu.Unlock()
	return e.closed
}

// Delay makes a host distant. What it exchanges with another host takes oneWay instead of Latency, and a Dial takes a
// round trip. 0 ends that.
func (f *Fabric) Delay(host int, oneWay time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.delays == nil {
		f.delays = map[int]time.Duration{}
	}
	f.delays[host] = oneWay
	for _, e := range f.ends {
		_ = e.update("set", func() { e.pair.delay = f.delay(e.from, e.at) }) // a closed end reads nothing anyway
	}
}

func (f *Fabric) delay(from, to int) time.Duration {
	if from == to {
		return 0
	}
	return f.delays[from] + f.delays[to]
}

// Cut stops everything that one host sends to another.
func (f *Fabric) Cut(from, to int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.cuts == nil {
		f.cuts = map[[2]int]bool{}
	}
	f.cuts[[2]int{from, to}] = true
	f.hold()
}

// DropLargePackets cuts each connection from one host to another at its first write of more than mtu bytes. Other
// connections keep working, as on a path that has a small MTU and loses ICMP messages.
func (f *Fabric) DropLargePackets(from, to, mtu int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mtus == nil {
		f.mtus = map[[2]int]int{}
	}
	f.mtus[[2]int{from, to}] = mtu
	f.hold()
}

// Heal ends all cuts and the loss of large packets.
func (f *Fabric) Heal() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.cuts)
	clear(f.mtus)
	f.hold()
	if f.changed != nil {
		close(f.changed)
		f.changed = nil
	}
}

func (f *Fabric) hold() {
	for _, e := range f.ends {
		link := [2]int{e.from, e.at}
		configure := func() {
			e.mtu = f.mtus[link]
			stalled := e.held && e.mtu > 0
			e.held = f.cuts[link] || stalled
		}
		_ = e.update("set", configure) // a closed end reads nothing anyway
	}
}

// Drop closes a host's end of all its connections, as the kernel does when a process dies.
func (f *Fabric) Drop(host int) {
	f.drop(func(e end) bool { return e.at == host })
}

// DropFrom is Drop for the connections that a host has with one other host.
func (f *Fabric) DropFrom(other, host int) {
	f.drop(func(e end) bool { return e.at == host && e.from == other })
}

func (f *Fabric) drop(selected func(end) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range f.ends {
		if selected(e) {
			_ = e.Close() // it may be closed already
		}
	}
}
