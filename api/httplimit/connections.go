package httplimit

import (
	"container/list"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"sync"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
)

// heldPerFree is how many connections a client may hold for each one that it leaves to the others.
const heldPerFree = 9

// spareOneOf leaves one of so many connections to no client. Settlements arrive there while waiting receives, which
// may be waiting for those settlements, hold all others.
const spareOneOf = 100

// minStrangers is how many strangers there may be when the memory for clients is full. They bring settlements, or
// are told of the refusal.
const minStrangers = 128

// Connections limits the HTTP connections. A new connection is a stranger until a request authenticates on it, and is
// then admitted for that request's client. At a limit, the oldest stranger is closed to make room for a new connection.
// Refusing the new one would let strangers keep every user out.
type Connections struct {
	Limit     int    // at a time; once connections arrive, only SetLimit changes it
	Strangers int    // of those, without an authenticated request
	Setting   string // the name of Limit in errors

	Memory *clientmem.Budget // counts the admitted connections

	running   sync.WaitGroup
	mu        sync.Mutex
	open      map[net.Conn]slot
	operators int            // connections of AdmitOperator
	strangers list.List      // of net.Conn, the oldest first
	held      map[Client]int // the admitted connections, by the client of their last request
}

// slot is what an open connection counts as.
type slot struct {
	stranger *list.Element // in strangers; nil once it is admitted
	client   Client        // once it is admitted
	operator bool
	bytes    int64 // that it counts in Memory
}

// SetLimit changes Limit. A lower limit closes no admitted connection.
func (all *Connections) SetLimit(limit int) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.Limit = limit
}

// bytesOf returns the memory of a connection.
func bytesOf(c net.Conn) int64 { return clientmem.HTTPConnection + clientmem.OfTransport(c) }

// add counts a new connection as a stranger, which has not authenticated yet. If that exceeds the limit on connections,
// on strangers or on their memory, it returns the oldest stranger for the caller to close.
func (all *Connections) add(c net.Conn) (surplus net.Conn) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.open == nil {
		all.open, all.held = map[net.Conn]slot{}, map[Client]int{}
	}
	all.open[c] = slot{stranger: all.strangers.PushBack(c)}
	// Some strangers are allowed even when memory is full, since they may bring settlements or must be told of the
	// refusal.
	fitting := max(minStrangers, all.Memory.Room(clientmem.Connected)/bytesOf(c))
	if len(all.open) > all.Limit || int64(all.strangers.Len()) > min(int64(all.Strangers), fitting) {
		surplus = all.strangers.Remove(all.strangers.Front()).(net.Conn)
		delete(all.open, surplus)
	}
	return surplus
}

// Admit counts a connection for the client of its request, so that it is no longer a stranger. It refuses a client
// that already has heldPerFree times as many connections as are left, by the limit or by memory, so that one client
// cannot take them all.
func (all *Connections) Admit(c net.Conn, client Client) error {
	all.mu.Lock()
	defer all.mu.Unlock()
	was, ok := all.open[c]
	if !ok { // it was closed at a limit
		return nil
	}
	free := all.Limit - all.Limit/spareOneOf - (len(all.open) - all.strangers.Len())
	if was.stranger == nil { // it only changes its client, so its own slot is available
		free++
	}
	if held := all.held[client]; held >= heldPerFree*free {
		return &protocol.Error{Code: protocol.Quota, Detail: "HTTP connections of one client", Actual: uint64(held) + 1, Limit: uint64(held),
			Setting: all.Setting, Hint: "the remaining connections are kept for other clients"}
	}
	bytes := bytesOf(c)
	fitting := all.Memory.Room(clientmem.NewClient) / bytes
	if was.stranger != nil && int64(all.held[client]) >= heldPerFree*fitting {
		return all.Memory.Refuse()
	}
	all.vacate(was)
	all.Memory.Add(bytes)
	all.Memory.HTTPConnections.Add(1)
	all.open[c] = slot{client: client, bytes: bytes}
	all.held[client]++
	return nil
}

// AdmitOperator counts a connection that Admit has refused as one of the few that are kept for operators. It reports
// whether one was left.
func (all *Connections) AdmitOperator(c net.Conn, client Client) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	was, ok := all.open[c]
	if !ok || all.operators == clientmem.OperatorConnections {
		return false
	}
	all.vacate(was)
	all.Memory.Add(bytesOf(c))
	all.Memory.HTTPConnections.Add(1)
	all.open[c] = slot{client: client, operator: true, bytes: bytesOf(c)}
	all.held[client]++
	all.operators++
	return true
}

func (all *Connections) remove(c net.Conn) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if was, ok := all.open[c]; ok {
		all.vacate(was)
		delete(all.open, c)
	}
}

// vacate removes a connection's slot from all counts; mu is held.
func (all *Connections) vacate(s slot) {
	all.Memory.Add(-s.bytes)
	if s.operator {
		all.operators--
	}
	if s.stranger != nil {
		all.strangers.Remove(s.stranger)
		return
	}
	all.Memory.HTTPConnections.Add(-1)
	if all.held[s.client]--; all.held[s.client] == 0 {
		delete(all.held, s.client)
	}
}

// track is the server's ConnState hook. It counts a connection from its accept to its close, and closes the oldest
// stranger at a limit.
func (all *Connections) track(c net.Conn, state http.ConnState, log *slog.Logger) {
	switch state {
	case http.StateNew:
		all.running.Add(1)
		surplus := all.add(c)
		if encrypted, ok := surplus.(*tls.Conn); ok {
			surplus = encrypted.NetConn() // sending the TLS alert could block the accept loop
		}
		if surplus != nil {
			log.Debug("HTTP connection closed at a limit", "peer", surplus.RemoteAddr(), "close", surplus.Close())
		}
	case http.StateActive: // net/http reports no earlier state after the TLS handshake
		tlsio.Established(c)
	case http.StateClosed, http.StateHijacked:
		all.remove(c)
		all.running.Done()
	}
}

// Wait returns when every connection has closed. Call it after the server has stopped accepting.
func (all *Connections) Wait() { all.running.Wait() }
