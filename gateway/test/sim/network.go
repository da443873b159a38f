package sim

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/test/sim"
	"github.com/millrace-mq/millrace/test/sim/workload"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// network connects the clients of one workload with its gateways.
type network struct {
	env                  *workload.Env
	fabric               memnet.Fabric
	serverTLS, clientTLS *tls.Config // nil = no TLS

	mu    sync.Mutex
	hosts []*host // by number
}

// host is a process on the network: a client, or a gateway from its start to its end.
type host struct {
	name    string
	number  int
	network *network
	alive   context.Context
	end     context.CancelFunc
	secret  workload.Secret // has its certificate, if any
}

func newNetwork(e *workload.Env, name string) (*network, error) {
	n := &network{env: e}
	if longest := workload.Pick(e.Choices, name+".latency", 50, 0, time.Millisecond, 10*time.Millisecond); longest > 0 {
		rng := e.Rand(name + " network")
		var mu sync.Mutex
		n.fabric.Latency = func() time.Duration {
			mu.Lock()
			defer mu.Unlock()
			return workload.Between(rng, 0, longest)
		}
	}
	if !e.On(name+".tls", 15) {
		return n, nil
	}
	certificate, err := sim.SelfSignedCertificate()
	if err != nil {
		return nil, err
	}
	authorities := x509.NewCertPool()
	authorities.AddCert(certificate.Leaf)
	curves := []tls.CurveID{tls.X25519} // the default key exchange is slow
	n.serverTLS = &tls.Config{Certificates: []tls.Certificate{certificate}, CurvePreferences: curves}
	n.serverTLS = certs.Monitored(e.Authorities.ServerTLS(n.serverTLS), certs.Options{Report: func(certs.Certificate, net.Addr, error) {}})
	n.clientTLS = &tls.Config{RootCAs: authorities, ServerName: "127.0.0.1", CurvePreferences: curves}
	e.Reach("TLS to a gateway")
	return n, nil
}

// newHost returns a process that lives until ctx ends, unless it exits earlier.
func (n *network) newHost(ctx context.Context, name string) *host {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := &host{name: name, number: len(n.hosts), network: n}
	h.alive, h.end = context.WithCancel(ctx)
	context.AfterFunc(h.alive, h.disconnect)
	n.hosts = append(n.hosts, h)
	return h
}

// living returns the processes that have not ended.
func (n *network) living() (hosts []*host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, h := range n.hosts {
		if h.alive.Err() == nil {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

// dialTCP connects to a gateway, below TLS.
func (h *host) dialTCP(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := h.network.fabric.Dial(ctx, h.number, addr)
	if err == nil && h.alive.Err() != nil {
		_ = conn.Close() // nothing was written
		return nil, net.ErrClosed
	}
	return conn, err
}

// dial connects to a gateway as a client.
func (h *host) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	const timeout = 10 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := h.dialTCP(ctx, addr)
	if err != nil {
		// franz-go repeats AddPartitionsToTxn without a pause after a refused connection, which would stop virtual time.
		const refusalTime = 20 * time.Millisecond
		workload.Sleep(ctx, refusalTime)
		return nil, err
	}
	if h.network.clientTLS == nil {
		return conn, nil
	}
	encrypted := tls.Client(conn, h.secret.ClientTLS(h.network.clientTLS))
	if err := encrypted.HandshakeContext(ctx); err != nil {
		_ = conn.Close() // the handshake's error says more
		return nil, err
	}
	return encrypted, nil
}

// disconnect closes the connections of the process.
func (h *host) disconnect() { h.network.fabric.Drop(h.number) }

// exit ends the process, which sends nothing more.
func (h *host) exit() {
	h.disconnect()
	h.end()
}

// kill is exit as a fault.
func (h *host) kill() {
	h.network.env.Disturb()
	h.note("is killed")
	h.exit()
}

// isolate holds back what the process sends, what it receives, or both, until the network is healed.
func (h *host) isolate(sending, receiving bool) {
	for _, other := range h.network.living() {
		if sending {
			h.network.fabric.Cut(h.number, other.number)
		}
		if receiving {
			h.network.fabric.Cut(other.number, h.number)
		}
	}
}

func (h *host) note(format string, args ...any) { h.network.env.Note(h.name, format, args...) }
