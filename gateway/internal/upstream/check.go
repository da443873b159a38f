package upstream

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// ErrUnfit means that the best node that answers cannot serve requests.
var ErrUnfit = errors.New("the node that the gateway reaches is cut off from its cluster, or its disk does not respond")

// Check returns why the broker cannot serve the gateway's clients by the end of ctx, or nil. A broker that only refuses or
// delays new clients can serve. Moving the others to another gateway would add their logins to its load, and taking all
// gateways out of a load balancer would keep SQS workers from settling their jobs.
//
// Errors: ErrUnfit, and those of Connect.
func (b *Broker) Check(ctx context.Context) error {
	var nodes []*observation
	// Note each node's traffic so far, to tell afterwards whether it was alive while Connect waited.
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
		return nil
	}
	return err
}

// unfit reports whether the node has said that it cannot serve.
func (c *Conn) unfit() bool { return c.hello.Features&protocol.FeatureUnfit != 0 }
