package httpapi

import (
	"container/list"
	"crypto/tls"
	"net"
	"net/http"
	"net/netip"
	"sync"

	"github.com/millrace-mq/millrace/protocol"
)

// heldPerFree is how many connections a client may hold for each one that it leaves to the others.
const heldPerFree = 9

// connections limits the HTTP connections. At a limit the oldest stranger, a connection without an authenticated
// request, makes room for a new one. Refusing the new one would let strangers keep every user out.
type connections struct {
	mu        sync.Mutex
	open      map[net.Conn]slot
	strangers list.List         // of net.Conn, the oldest first
	held      map[clientKey]int // the welcome connections, by the client of their last request
}

// slot is what an open connection counts as.
type slot struct {
	stranger *list.Element // in strangers; nil once it is welcome
	client   clientKey     // once it is welcome
}

// add counts a new connection, and returns one that has to be closed, or nil.
func (all *connections) add(c net.Conn, limit, strangerLimit int) (surplus net.Conn) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.open == nil {
		all.open, all.held = map[net.Conn]slot{}, map[clientKey]int{}
	}
	all.open[c] = slot{stranger: all.strangers.PushBack(c)}
	if len(all.open) > limit || all.strangers.Len() > strangerLimit {
		surplus = all.strangers.Remove(all.strangers.Front()).(net.Conn)
		delete(all.open, surplus)
	}
	return surplus
}

// welcome counts a connection for a client, unless that would leave too few of the limit to the other clients.
func (all *connections) welcome(c net.Conn, client clientKey, limit int) error {
	all.mu.Lock()
	defer all.mu.Unlock()
	was, ok := all.open[c]
	if !ok { // it was closed at a limit
		return nil
	}
	free := limit - (len(all.open) - all.strangers.Len())
	if was.stranger == nil {
		free++
	}
	if held := all.held[client]; held >= heldPerFree*free {
		return &protocol.Error{Code: protocol.Quota, Detail: "HTTP connections of one client", Actual: uint64(held) + 1, Limit: uint64(held),
			Setting: "limits.connections", Hint: "the remaining connections are kept for other clients"}
	}
	all.vacate(was)
	all.open[c] = slot{client: client}
	all.held[client]++
	return nil
}

func (all *connections) remove(c net.Conn) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if was, ok := all.open[c]; ok {
		all.vacate(was)
		delete(all.open, c)
	}
}

// vacate takes a slot out of strangers or held; mu is held.
func (all *connections) vacate(s slot) {
	if s.stranger != nil {
		all.strangers.Remove(s.stranger)
	} else if all.held[s.client]--; all.held[s.client] == 0 {
		delete(all.held, s.client)
	}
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

// welcome counts the request's connection for its user, or with auth = off for its address. A refusal closes it.
func (x *exchange) welcome() error {
	client := x.clientKey()
	if client.user != "" {
		client.addr = netip.Addr{}
	}
	if x.peer.welcome && x.peer.client == client {
		return nil
	}
	if err := x.connections.welcome(x.peer.conn, client, x.options.Connections); err != nil {
		x.w.Header().Set("Connection", "close")
		return err
	}
	x.peer.welcome, x.peer.client = true, client
	return nil
}
