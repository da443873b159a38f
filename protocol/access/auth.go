package access

// AUTH mechanisms other than that of package scram.
const MechanismToken = "TOKEN" // one message, the token; use it only on a connection that cannot be intercepted

// Auth is one authentication step. The first selects the mechanism, and later ones repeat it.
//
//wire:message label=AUTH
type Auth struct {
	Mechanism string // SCRAM-SHA-256 (RFC 7677), SCRAM-SHA-512, TOKEN or CERTIFICATE
	Data      string // the mechanism's message
}

// AuthReply is the result of one step; a failure is a response with a status.
//
//wire:message label=AUTH reply
type AuthReply struct {
	Done  bool   // the connection is authenticated
	Data  string // the mechanism's message
	User  string // set when done; in the challenge of SCRAM-SHA-256, "SCRAM-SHA-512" tells the client to start again with that mechanism
	Roles Roles  `wire:"means=roles"` // set when done
}
