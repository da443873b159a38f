package operate

import (
	"context"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
)

// withNode is verb.WithClient for a command that concerns a single node. Any of several addresses may answer first, so
// it says which one did.
func withNode(ctx context.Context, c *cli.Call, work func(*client.Client) error, opts ...client.Option) error {
	return verb.WithClient(ctx, c, func(cl *client.Client) error {
		if strings.Contains(c.Addr, ",") {
			hello, err := cl.Broker(ctx)
			if err != nil {
				return err
			}
			c.Notice("this applies only to node %d, which answered first; to choose a node, give --addr one address", hello.NodeID)
		}
		return work(cl)
	}, opts...)
}
