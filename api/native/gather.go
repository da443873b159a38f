package native

import (
	"cmp"
	"context"
	"net"

	"github.com/millrace-mq/millrace/protocol"
)

// maxGathered is the unwritten bytes beyond which a connection of ConnectShared refuses runs.
const maxGathered = 1 << 20

var errCongested = &protocol.Error{Code: protocol.Throttled, Detail: "the broker is not reading its connection fast enough"}

// ConnectShared is Connect for the small runs of many callers. Send copies them, so that one write carries the runs of
// several calls, and no caller's context can end the connection. While the broker does not read, runs get Throttled.
func ConnectShared(ctx context.Context, nc net.Conn, client string) (*Conn, error) {
	l, err := newLink(ctx, nc, client, sessionBuffer)
	if err != nil {
		return nil, err
	}
	l.gathers.Store(true)
	return &Conn{l}, nil
}

// gather queues a publish on a connection that many callers share; see ConnectShared. The bytes are copied, so that one
// write carries the publishes of several callers. If too much is unwritten already, the publish fails with Throttled
// instead of using more memory.
func (l *sharedLink) gather(ctx context.Context, o *Outgoing) {
	l.mu.Lock()
	defer l.mu.Unlock()
	unsent := cmp.Or(ctx.Err(), l.err)
	if unsent == nil && len(l.out) > maxGathered {
		unsent = errCongested
	}
	l.startRun(o, unsent)
	if unsent == nil {
		l.send(protocol.HeaderOf(o.Bytes), o.Bytes[protocol.HeaderSize:], o.More...)
	}
}
