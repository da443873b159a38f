package clustertest

import (
	"context"
	"net"
	"sync"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/broker/server/inproc"
)

// inMemory is the connections of a gateway in a node's process.
type inMemory struct {
	mu       sync.Mutex
	server   *server.Server   // nil while the node is not running
	listener *inproc.Listener // nil before the first connection
	conns    []net.Conn
}

// DialInMemory connects as a gateway in the node's process does. Only the end of that process cuts the connection. It
// is safe for concurrent use.
func (n *Node) DialInMemory(ctx context.Context, from *inproc.Origin) (net.Conn, error) {
	m := &n.inMemory
	listener := m.listen()
	if listener == nil {
		return nil, net.ErrClosed
	}
	conn, err := listener.Dial(ctx, from)
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.listener != listener {
		_ = conn.Close() // nothing was written
		return nil, net.ErrClosed
	}
	m.conns = append(m.conns, conn)
	return conn, nil
}

func (m *inMemory) open(s *server.Server) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.server = s
}

// listen returns nil if the node is not running.
func (m *inMemory) listen() *inproc.Listener {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.server != nil && m.listener == nil {
		s, listener := m.server, inproc.Listen()
		m.listener = listener
		go func() { _ = s.Serve(listener) }() // it fails when the node stops
	}
	return m.listener
}

func (m *inMemory) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, conn := range m.conns {
		_ = conn.Close() // closing a pipe cannot fail
	}
	m.server, m.listener, m.conns = nil, nil, nil
}
