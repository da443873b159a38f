// Package operation describes each client request in one row, which the client and the broker both read.
// It imports nothing, so that package protocol can derive its table of opcodes from it.
package operation

// Row describes one opcode. Rows have no field names, so a missing column does not compile, and no enumeration
// has a valid zero. Arguments begin with the partition if Route needs one, followed by the name if Named has one.
type Row struct {
	Opcode    uint16
	Name      string
	Handler   Handler
	Flags     uint16 // the bits that the request's flags may have; others are refused
	Right     Right
	FlagRight Right // also needed, on the same resource, if any flag is set
	Scope     Scope
	Named     Named
	Audit     Audit
	Route     Route
	Repeat    Repeat
	Level     Level
	Args      string // what key and payload hold; a capitalized word is a layout in package annotate
	Result    string // what the response's payload holds
}

// The enumerated columns.
type (
	Handler uint8 // the package that executes the request
	Right   uint8 // the protocol.Right that it needs, plus one
	Scope   uint8 // the resource on which it needs that right
	Named   uint8 // what its arguments name, and the right that it needs on that
	Audit   uint8 // how the audit log records its success
	Route   uint8 // which node of a cluster executes it
	Repeat  uint8 // whether it may be sent again after an unknown outcome
)

// Level is the meta.Level that every node needs before the request is served. It is 0 if release 0.10.0 serves the
// request, or if its handler copes with older nodes.
type Level uint32

// The handlers.
const (
	Reserved   Handler = iota + 1 // answered with UNSUPPORTED
	Connection                    // package server, because it needs the state of a connection
	Service                       // package service
	Background                    // Service, but it may wait, so the connection's later requests are answered meanwhile
)

// InService reports whether package service has the handler.
func (h Handler) InService() bool { return h == Service || h == Background }

// The rights.
const None, Session, Read, Write, Create, Alter, Delete, Describe, Admin Right = 1, 2, 3, 4, 5, 6, 7, 8, 9

// The scopes.
const (
	Unscoped    Scope = iota + 1 // it uses what the connection was already allowed, or its reply is filtered
	Topic                        // the topic in the key
	Group                        // the group in the key
	HandleTopic                  // the topic of the handle
	Cluster                      // the broker
	AnyTopic                     // at least one topic; the reply is filtered
	AnyGroup                     // at least one group; the reply is filtered
	OpenTopic                    // the topic in the key, with any of the rights read, write and describe

	Transaction    // the transactional ID in the key
	AnyTransaction // at least one transactional ID; the reply is filtered
)

// What arguments can name.
const (
	NoName        Named = iota + 1
	Schedule            // a recurring schedule, which has no rights of its own
	ReadGroup           // a group or subscription, with the right read
	DescribeGroup       // the same with describe
	CreateGroup         // the same with create
	DeleteGroup         // the same with delete
	Custom              // checked by a function in gate.checks
)

// The kinds of audit record.
const (
	Unaudited Audit = iota + 1
	Changes
	Destroys // unless it is a preview
	Operates // as Changes, if it does more than read
)

// The routes from Refreshed on go through package forward.
const (
	Local          Route = iota + 1 // the receiving node; its handler replicates or relays what it must
	ThisNode                        // Local, and about that node: clients send it only to an address that the program gave
	ByHandle                        // the leader of the handle's partition
	Refreshed                       // the receiving node, with current metadata
	Coordinator                     // the metadata leader
	FirstPartition                  // the leader of partition 0, which stores recurring schedules
	OnePartition                    // the leader of the partition in the arguments
	EachPartition                   // OnePartition, or each leader for protocol.AllPartitions; the reply is a CleanupReply
	Merged                          // several nodes, by a function in forward.merges
)

// When a request may be repeated.
const (
	Never Repeat = iota + 1
	Always
	IfFlagged // if any of its flags is set
)

var byOpcode = func() (rows [256]Row) {
	for _, r := range Table {
		rows[r.Opcode] = r
	}
	return rows
}()

// Of returns an opcode's row, which must not be modified. An unknown opcode has the zero Row.
func Of[T ~uint16](op T) *Row {
	if int(op) >= len(byOpcode) {
		op = 0
	}
	return &byOpcode[op]
}

// Repeatable reports whether a request with these flags may be sent again after an unknown outcome.
func (r *Row) Repeatable(flags uint16) bool {
	return r.Repeat == Always || r.Repeat == IfFlagged && flags&r.Flags != 0
}

// RepeatableWrite reports whether a request changes a topic or its schedules, and may always be sent again.
func (r *Row) RepeatableWrite() bool {
	return r.Repeat == Always && (r.Right == Write || r.Right == Alter)
}
