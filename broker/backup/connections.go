package backup

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// extraConnections is how many connections a backup opens beside its first.
	extraConnections = 3
	// readsPerConnection is how many reads are in flight on a connection before the next one is used.
	readsPerConnection = 4
)

// connections is a rpc.Asker that spreads large reads over several connections to the cluster. A node serves the
// requests of a connection one at a time, and each may take a round trip to the node that has the file.
type connections struct {
	first *client.Client
	extra [extraConnections]atomic.Pointer[client.Client] // nil = not open
	reads atomic.Int64                                    // in flight

	openExtra func() // starts to open them, once
	stop      func() // ends that, and waits for it
}

// newConnections takes ownership of first. The extra connections are opened in the background, and only once enough
// reads are in flight to need them.
func newConnections(ctx context.Context, env Env, first *client.Client) *connections {
	all := &connections{first: first}
	ctx, cancel := context.WithCancel(ctx)
	var opening sync.WaitGroup
	all.openExtra = sync.OnceFunc(func() {
		for i := range all.extra {
			opening.Go(func() {
				if cl, err := env.Connect(ctx); err == nil { // otherwise the first connection does its work
					all.extra[i].Store(cl)
				}
			})
		}
	})
	all.stop = func() {
		cancel()
		opening.Wait()
	}
	return all
}

// Ask implements rpc.Asker. A read of backup data moves on to the next connection for every readsPerConnection reads
// that are already in flight. All other requests use the first connection.
func (c *connections) Ask(ctx context.Context, op protocol.Opcode, key string, ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error }) error {
	cl := c.first
	if op == protocol.OpBackupRead {
		earlier := c.reads.Add(1) - 1
		defer c.reads.Add(-1)
		cl = c.connection(earlier / readsPerConnection % (1 + extraConnections))
	}
	return raw.Of(cl).Ask(ctx, op, key, ask, answer)
}

// connection returns connection number n, where 0 is the first. The first call for an extra connection starts opening
// all of them, and the first connection stands in for any that is not open.
func (c *connections) connection(n int64) *client.Client {
	if n == 0 {
		return c.first
	}
	c.openExtra()
	return cmp.Or(c.extra[n-1].Load(), c.first)
}

// close closes all connections, after the last request.
func (c *connections) close() error {
	c.stop()
	err := c.first.Close()
	for i := range c.extra {
		if cl := c.extra[i].Load(); cl != nil {
			err = errors.Join(err, cl.Close())
		}
	}
	return err
}
