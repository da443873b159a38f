package service

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// handler decodes a request's arguments and returns the function that executes it.
type handler func(args []byte) (execute func(*call) (Reply, error), err error)

// handlers implements the operations whose row says operation.Service or operation.Background. Each adds itself
// where it is declared.
var handlers = map[protocol.Opcode]handler{}

// serve registers execute as the handler of an opcode whose arguments decode into a T. It returns the handler only so
// that it can be called in a package-level declaration.
func serve[T any, P interface {
	*T
	Decode([]byte) error
}](op protocol.Opcode, execute func(*call, P) (Reply, error)) handler {
	handlers[op] = func(args []byte) (func(*call) (Reply, error), error) {
		m := P(new(T))
		return func(c *call) (Reply, error) { return execute(c, m) }, m.Decode(args)
	}
	return handlers[op]
}

// serveKey declares the handler of an opcode that has only a key.
func serveKey(op protocol.Opcode, execute func(*call) (Reply, error)) handler {
	handlers[op] = func(args []byte) (func(*call) (Reply, error), error) { return execute, NoArgs(op, args) }
	return handlers[op]
}

// call is one request while it executes.
type call struct {
	Session
	ctx    context.Context
	opcode protocol.Opcode
	flags  uint16
	key    string // the topic, group or user
}

// topic returns the topic that the request's key names. It fails if the request was bound to an earlier topic of that
// name, which has since been deleted and created again.
func (c *call) topic() (*broker.Topic, error) {
	t, err := c.Broker.Topic(c.key)
	if err != nil {
		return nil, err
	}
	return t, binding.From(c.ctx).CheckTopic(c.key, t.ID())
}

// partition returns a partition of the request's topic.
func (c *call) partition(number uint32) (*broker.Partition, error) {
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	return t.Partition(number)
}

// now is the broker's time in nanoseconds since 1970.
func (c *call) now() int64 { return int64(c.Broker.Now()) }

// NoArgs refuses a payload for an opcode that takes none.
func NoArgs(op protocol.Opcode, args []byte) error {
	if len(args) != 0 {
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s takes no arguments, got %d bytes", op, len(args))}
	}
	return nil
}

// UnknownFlags refuses flag bits that this version does not define.
func UnknownFlags[T uint8 | uint16](bits T, of string) error {
	digits := 2 * binary.Size(bits)
	return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("undefined flags 0x%0*x of %s", digits, bits, of)}
}

// Interrupted gives a client a meaningful error for a request that stopped because ctx ended. Such an error has no code
// and would be reported as INTERNAL, so it becomes TIMEOUT or SHUTTING_DOWN. Other errors are returned unchanged.
func Interrupted(ctx context.Context, err error) error {
	if err == nil || ctx.Err() == nil || code.Of(err).Code != protocol.Internal {
		return err
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return &protocol.Error{Code: protocol.Timeout, Detail: err.Error()}
	}
	return &protocol.Error{Code: protocol.ShuttingDown, Detail: err.Error()}
}
