package httpapi

import (
	"container/list"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
)

// connections limits the HTTP connections. At a limit the oldest stranger, a connection without an authenticated
// request, makes room for a new one. Refusing the new one would let strangers keep every user out.
type connections struct {
	mu        sync.Mutex
	open      map[net.Conn]*list.Element // in strangers; nil once it is welcome
	strangers list.List                  // of net.Conn, the oldest first
}

// add counts a new connection, and returns one that has to be closed, or nil.
func (all *connections) add(c net.Conn, limit, strangerLimit int) (surplus net.Conn) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.open == nil {
		all.open = map[net.Conn]*list.Element{}
	}
	all.open[c] = all.strangers.PushBack(c)
	if len(all.open) > limit || all.strangers.Len() > strangerLimit {
		surplus = all.strangers.Remove(all.strangers.Front()).(net.Conn)
		delete(all.open, surplus)
	}
	return surplus
}

// welcome ends a connection's time as a stranger.
func (all *connections) welcome(c net.Conn) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if e := all.open[c]; e != nil {
		all.strangers.Remove(e)
		all.open[c] = nil
	}
}

func (all *connections) remove(c net.Conn) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if e := all.open[c]; e != nil {
		all.strangers.Remove(e)
	}
	delete(all.open, c)
}

// track follows the states of a connection.
func (s *Server) track(c net.Conn, state http.ConnState) {
	switch state {
	case http.StateNew:
		s.running.Add(1)
		surplus := s.connections.add(c, s.options.Connections, s.options.Strangers)
		if encrypted, ok := surplus.(*tls.Conn); ok {
			surplus = encrypted.NetConn() // sending the TLS alert could block the accept loop
		}
		if surplus != nil {
			s.options.Log.Debug("HTTP connection closed at a limit", "peer", surplus.RemoteAddr(), "close", surplus.Close())
		}
	case http.StateClosed, http.StateHijacked:
		s.connections.remove(c)
		s.running.Done()
	}
}

// welcome notes that the request's connection belongs to a user.
func (x *exchange) welcome() {
	if !x.peer.welcome {
		x.peer.welcome = true
		x.connections.welcome(x.peer.conn)
	}
}
