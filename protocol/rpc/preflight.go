package rpc

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// This file defines PREFLIGHT, with which a gateway learns whether its user may make a request, and how far
// the cluster is upgraded. The broker runs the request's own authorization, so the gateway needs no copy of the rules,
// and a refusal is audited.

// Preflight checks the caller's rights for a request without executing it; a refusal is that request's DENIED. The key is
// that of the request.
//
//wire:message name=Preflight,label=PREFLIGHT
type Preflight struct {
	Opcode protocol.Opcode `wire:"name=requestOpcode"` // of a request without a handle; 0 checks nothing
	Flags  uint16          `wire:"name=requestFlags"`  // of that request
	Args   string          // its payload; with that of TOPIC_CREATE or TOPIC_ALTER, the quotas on topics and partitions are checked too
}

// PreflightOf describes a request. Its args may be nil, and must encode to less than 64 KiB.
func PreflightOf(op protocol.Opcode, flags uint16, args interface{ AppendTo([]byte) []byte }) *Preflight {
	m := &Preflight{Opcode: op, Flags: flags}
	if args != nil {
		m.Args = string(args.AppendTo(nil))
	}
	return m
}

// PreflightLevel is a metadata level, as package meta defines it.
type PreflightLevel uint32

// PreflightReply confirms that the caller has the rights.
//
//wire:message name=PreflightReply,label=PREFLIGHT reply
type PreflightReply struct {
	Level PreflightLevel // the lowest metadata level among the nodes: 9 for release 0.10.0

	TopicRights   access.Rights // the caller's rights on a topic with the key as its name, as in a Rule; with the bit kafka, also Kafka's operations
	GroupRights   access.Rights // the same for a group
	ClusterRights access.Rights // the caller's rights on the cluster

	Obstacle string // why the newest features are refused, such as a held upgrade, and what to do; empty if they are not
}
