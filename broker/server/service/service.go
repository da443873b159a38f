// Package service implements the broker's requests independently of any transport.
//
// An adapter passes each request through three steps of a Session:
//
//	Authorize   checks the user's rights before anything else is examined, and audits a refusal
//	Execute     decodes and validates the arguments, executes, and filters the reply by the user's rights
//	Audit       records a successful request that changed or destroyed something
//
// Requests that need the state of a connection (handles, subscriptions, group membership) are authorized and audited
// here and executed by the adapter. Produce, deliver and settle do not pass through this package.
package service

import (
	"context"
	"errors"
	"strings"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/diagnosis/monitor"
	"github.com/millrace-mq/millrace/broker/group/coordinator"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// Service holds what requests act on. It is immutable and safe for concurrent use.
type Service struct {
	Broker  *broker.Broker
	Groups  *coordinator.Groups
	Guard   *guard.Guard // users, rules and the audit log; nil = nothing is audited
	Process Process      // nil when the broker is embedded in another program
	Cluster Cluster      // nil on a standalone broker
	Monitor *monitor.Monitor

	Restores *RestoreTable
	Attempts *binding.Gate

	Health        func() health.Report
	Stats         func() []protocol.Stat
	AccessChanged func() // ends the connections and subscriptions that the new access table forbids
}

// Request is one request as it arrived. Key and Args belong to the caller and are not kept.
type Request = gate.Request

// Reply is the payload of a response; nil is an empty payload.
type Reply interface{ AppendTo([]byte) []byte }

// Counted is a reply whose response header carries the number of its items.
type Counted struct {
	Reply
	Items int
}

// Session is the service as one identity sees it. Like its gate, it is used by one goroutine at a time.
type Session struct {
	*Service
	gate *gate.Gate // nil with auth = off
	name string     // the user of a session without a gate
}

// Session returns the session of an authenticated gate. A nil gate has every right.
func (s *Service) Session(g *gate.Gate) Session { return Session{Service: s, gate: g} }

// Authorized returns a session that executes requests which the user's own session has authorized. It has every right.
func (s *Service) Authorized(user string) Session { return Session{Service: s, name: user} }

// Serves reports whether Execute implements an opcode.
func Serves(op protocol.Opcode) bool { return handlers[op] != nil }

// CheckArgs refuses malformed arguments of a request whose opcode the service Serves.
func CheckArgs(r Request) error {
	_, err := handlers[r.Opcode](r.Args)
	return err
}

// TopicExists reports whether the broker has a topic of that name.
func (s *Service) TopicExists(name string) bool {
	_, err := s.Broker.Topic(name)
	return err == nil
}

// Authorize refuses a request that the user may not make. It returns the group or subscription for which the request
// reads, if there is one.
func (s Session) Authorize(r Request) (group string, err error) {
	if s.gate == nil {
		return "", nil
	}
	checked := r // escapes to the heap, so it is copied only when there is a gate
	err = s.gate.Authorize(&checked)
	return checked.Group, err
}

// Execute runs an authorized request whose opcode the service Serves. It refuses the request if some node is too old
// for it, or if the client has since repeated it. If a request that changes something is interrupted, the error becomes
// UNKNOWN_OUTCOME, because the change may have been made. ctx bounds waits for the disk and log scans.
func (s Session) Execute(ctx context.Context, r Request) (Reply, error) {
	execute, err := handlers[r.Opcode](r.Args)
	if err != nil {
		return nil, err
	}
	if err := s.checkLevel(r.Opcode); err != nil {
		return nil, err
	}
	leave, err := s.enterAttempt(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	reply, err := execute(&call{Session: s, ctx: ctx, opcode: r.Opcode, flags: r.Flags, key: string(r.Key)})
	interrupted := rpc.IsInterrupted(err) || ctx.Err() != nil && errors.Is(err, protocol.ShuttingDown)
	if interrupted && rpc.HasEffect(r.Opcode, r.Flags, r.Args) {
		return nil, rpc.UnknownOutcome(err)
	}
	return reply, err
}

// Printable shortens a client's text and replaces its control characters, so that it fits one log line.
func Printable(s string) string {
	return strings.Map(func(r rune) rune {
		if r < 0x20 || r == 0x7F {
			return '?'
		}
		return r
	}, strings.TrimSpace(s[:min(len(s), 100)]))
}
