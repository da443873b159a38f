package forward

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/server/buffer"
	"github.com/millrace-mq/millrace/broker/server/socket"
	"github.com/millrace-mq/millrace/protocol"
)

// maxBuffer is the most memory that one link holds, in bytes. An idle link holds none.
const maxBuffer = 256 << 10

// Options connect a Router to its server.
type Options struct {
	Cluster Cluster
	// Topic looks up a topic. Its error is passed to the client.
	Topic func(name string) (Topic, error)
	// DependsOnKeys reports whether a topic, after the changes, needs all messages of a key in one partition. It may be nil.
	DependsOnKeys func(topic string, changes protocol.TopicSettings) bool
	// Serve takes a link from this node to itself.
	Serve func(nc net.Conn)
	// Buffers is the budget that forwarded bytes count against.
	Buffers *buffer.Pool
	Log     *slog.Logger
}

// Router is what all sessions of a server share. It is safe for concurrent use.
type Router struct {
	cluster Cluster
	options Options
	fitness fitness
	outages outages
	dials   dialQueues

	links     atomic.Int64
	forwarded atomic.Uint64
	declined  atomic.Uint64
}

// New returns a router.
func New(o Options) *Router {
	r := &Router{cluster: o.Cluster, options: o}
	r.outages.since = map[partitionID]time.Time{}
	return r
}

// Links is the number of open links.
func (r *Router) Links() uint64 { return uint64(r.links.Load()) }

// Forwarded counts the bytes of runs sent to leaders and of everything received from them for clients.
func (r *Router) Forwarded() uint64 { return r.forwarded.Load() }

// exists reports whether t is still the topic of its name.
func (r *Router) exists(t Topic) bool {
	now, err := r.options.Topic(t.Name)
	return err == nil && now.ID == t.ID
}

// dial opens a link to a node for one client, and sends the first frame, which tells that node who the client is. A
// link to this node itself is an in-memory pipe to its own server.
func (r *Router) dial(ctx context.Context, node uint64, origin *Origin) (nc net.Conn, err error) {
	attach, err := origin.attach()
	if err != nil {
		return nil, err
	}
	if node == r.cluster.Self() {
		var far net.Conn
		nc, far = net.Pipe()
		r.options.Serve(far)
	} else if nc, err = r.dials.dial(ctx, r.cluster, node); err != nil {
		return nil, err
	}
	if _, err := nc.Write(attach); err != nil {
		hangUp(nc)
		return nil, err
	}
	return nc, nil
}

// pipe passes what arrives on a link to take until either fails. take returns how many bytes it consumed, and may
// leave less than a header.
func (r *Router) pipe(nc net.Conn, take func([]byte) (int, error)) error {
	r.links.Add(1)
	defer r.links.Add(-1)
	var in buffer.Input
	in.Init(r.options.Buffers)
	in.Allow(maxBuffer)
	defer in.Drop()
	var sock socket.Socket // only for reading, which it does without holding a buffer while it waits
	sock.Init(nc, socket.Options{Input: &in, Log: func() *slog.Logger { return r.options.Log }})
	for {
		in.Room() // always succeeds, because the buffer is nearly empty
		n, err := sock.Read()
		if err != nil {
			return err
		}
		in.Filled(n)
		if n, err = take(in.Bytes()); err != nil {
			return err
		}
		in.Discard(n)
	}
}
