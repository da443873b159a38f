package upstream

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// ErrUnfit means that the best node that answers cannot serve requests.
var ErrUnfit = errors.New("the node that the gateway reaches is cut off from its cluster, or its disk does not respond")

// ErrOverloaded means that the broker serves the clients that it has, and refuses or delays new ones.
var ErrOverloaded = errors.New("the broker is overloaded")

// Check returns why a new client would not be served by the end of ctx, or nil.
//
// Errors: ErrUnfit, ErrOverloaded, and those of Connect.
func (b *Broker) Check(ctx context.Context) error {
	var nodes []*observation
	for i := range b.traffic {
		nodes = append(nodes, b.traffic[i].observe())
	}
	c, err := b.Connect(ctx, AnyNode)
	if err == nil {
		defer c.Close()
		if c.unfit() {
			return ErrUnfit
		}
		return nil
	}
	// A frozen node also accepts connections, but it sends nothing on the others.
	queued := ctx.Err() != nil && slices.ContainsFunc(nodes, (*observation).alive)
	if queued || refusedForLoad(err) {
		return fmt.Errorf("%w: %v", ErrOverloaded, causeOf(err))
	}
	return err
}

// unfit reports whether the node has said that it cannot serve. Releases up to 0.6.0 never do.
func (c *Conn) unfit() bool { return c.hello.Features&protocol.FeatureUnfit != 0 }
