package adminwire

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// MaxConns is the maximum number of connections in a page.
const MaxConns = 100

// ConnState is the state of a connection.
type ConnState uint8

// The states.
const (
	ConnGreeting ConnState = iota // HELLO, or AUTH where required, is not complete
	ConnServing
	ConnStalled // the client is not reading
	ConnClosing // the broker no longer reads from it
)

var connStates = [...]string{"greeting", "serving", "stalled", "closing"}

// String names the state.
func (s ConnState) String() string {
	if int(s) < len(connStates) {
		return connStates[s]
	}
	return fmt.Sprintf("state(%d)", uint8(s))
}

// ConnsList requests a page of connections, sorted by number.
//
//wire:message label=CONNS
type ConnsList struct {
	After uint64 // connections after this number; 0 = from the first
}

// Conn is one connection as the broker sees it.
//
//wire:message label=connection
type Conn struct {
	ID            uint64          // counts from 1 since the broker started
	Peer          string          // address and port
	Client        string          // name and version from HELLO; may be empty
	User          string          // empty if authentication is off or not complete
	State         ConnState       `wire:"means=conn state"`
	Legacy        bool            // it uses the legacy protocol
	AgeMillis     uint64          // since it was accepted
	IdleMillis    uint64          // since the last bytes arrived
	Opcode        protocol.Opcode // of the last request; 0 = none. Runs are not requests
	BytesIn       uint64          // received, as counted by the kernel; 0 if unavailable
	BytesOut      uint64          // acknowledged by the peer's kernel; 0 if unavailable
	Handles       uint32          // open partitions
	Subscriptions uint32          // of streams and queues
	Consumers     uint32          // of queues, including unsubscribed ones that are still settling
	Memberships   uint32          // of groups
	Pending       uint64          // bytes of responses not yet written, plus unsent bytes in the kernel
	Unanswered    uint32          // runs and settles
}

// ConnsReply is one page of connections.
//
//wire:message label=CONNS reply
type ConnsReply struct {
	More  bool   // another page follows
	Items []Conn `wire:"max=MaxConns"`
}

// Kill closes a connection; its client may reconnect.
//
//wire:message label=KILL
type Kill struct {
	ID uint64 // from CONNS
}
