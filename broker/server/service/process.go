package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/operation"
)

// This file is the server's interface to its process, for drain, configuration and log requests.

// Process is the process around a server. Safe for concurrent use; none of its methods waits for a client.
type Process interface {
	// Drain makes the process drain and exit, as SIGTERM does. It returns at once; a second call does nothing.
	Drain()
	// Draining reports whether a drain was requested. The grace period may still be running.
	Draining() bool
	// Config returns all configuration keys or, for a reload, the changed keys or the problems that prevented it.
	Config(reload bool) adminwire.ConfigReply
	// LogLevel sets or returns the log level. Errors: protocol.BadRequest.
	LogLevel(m *adminwire.LogLevel) (adminwire.LogLevelReply, error)
	// LogLines returns a page of the buffered lines after a number.
	LogLines(after uint64) adminwire.LogLinesReply
}

// askProcess answers CONFIG, LOG_LEVEL and LOG_LINES; p may be nil. items is the item count for the response header.
//
// Errors: BadRequest; Unsupported for a server that is embedded in another program, as in tests.
func askProcess(p Process, op protocol.Opcode, args []byte) (reply interface{ AppendTo([]byte) []byte }, items int, err error) {
	var config adminwire.Config
	var level adminwire.LogLevel
	var lines adminwire.LogLines
	switch op {
	case protocol.OpConfig:
		err = config.Decode(args)
	case protocol.OpLogLevel:
		err = level.Decode(args)
	case protocol.OpLogLines:
		err = lines.Decode(args)
	}
	if err == nil {
		err = RequireProcess(p, op)
	}
	if err != nil {
		return nil, 0, err
	}
	switch op {
	case protocol.OpConfig:
		r := p.Config(config.Reload)
		return &r, 0, nil
	case protocol.OpLogLevel:
		r, err := p.LogLevel(&level)
		return &r, 0, err
	}
	r := p.LogLines(lines.After)
	return &r, len(r.Lines), nil
}

// RequireProcess refuses requests that need a process if there is none.
func RequireProcess(p Process, op protocol.Opcode) error {
	if p != nil {
		return nil
	}
	return &protocol.Error{Code: protocol.Unsupported, Detail: op.String() + ": the broker is embedded in another program"}
}

// changesProcess reports whether an operator's request changes the process, so that it must be audited. DRAIN and CONFIG only
// ask, unless their first byte says to begin or to reload. LOG_LEVEL only asks, unless it names a level.
func changesProcess(op protocol.Opcode, args []byte) bool {
	switch op {
	case protocol.OpDrain, protocol.OpConfig:
		return len(args) > 0 && args[0] != 0
	case protocol.OpLogLevel:
		var m adminwire.LogLevel
		return m.Decode(args) == nil && m.Level != ""
	}
	return operation.Of(op).Audit == operation.Operates
}
