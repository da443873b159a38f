package upstream

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// overloadPause is the shortest time after which a refused connection is tried again.
const overloadPause = time.Second

// traffic counts the signs of life of a node. They distinguish a node that is only slow to admit new connections from
// one that has failed.
type traffic struct {
	accepted atomic.Uint64 // transport connections
	reads    atomic.Uint64 // from established connections, unless the node was unfit
}

// observation is a node's traffic at some time.
type observation struct {
	of              *traffic
	accepted, reads uint64
}

func (t *traffic) observe() *observation {
	return &observation{of: t, accepted: t.accepted.Load(), reads: t.reads.Load()}
}

// alive reports whether the node shows both signs of life: it has accepted a connection since the observation began,
// and has sent data on an established connection since the previous call. Accepting alone proves nothing, because the
// kernel also does that for a frozen process.
func (o *observation) alive() bool {
	before := o.reads
	o.reads = o.of.reads.Load()
	return o.reads > before && o.of.accepted.Load() > o.accepted
}

// awaitSlowNode configures a race, which tries the nodes one after another until one connects, to stay with its first
// node while that node is busy but alive. Trying the others meanwhile would only add handshakes to a loaded cluster.
// The race moves on once an attempt has failed, the node has fallen silent, or half of the timeout has passed.
func (b *Broker) awaitSlowNode(race *netutil.Race[*Conn]) {
	var failed atomic.Bool
	race.Connect = func(ctx context.Context, addr string) (*Conn, error) {
		c, err := b.connect(ctx, addr)
		if err != nil {
			failed.Store(true)
		}
		return c, err
	}
	first := b.traffic[race.First].observe()
	began := time.Now()
	var heard time.Time
	race.Progressing = func() bool {
		if first.alive() {
			heard = time.Now()
		}
		leavesTimeForOthers := time.Since(began) < b.config.Timeout/2
		return !failed.Load() && time.Since(heard) < netutil.DialStagger && leavesTimeForOthers
	}
}

// ConnectPatiently is Connect to AnyNode, repeated until ctx ends while the broker throttles new connections. A client
// that was disconnected instead would repeat its own handshake too.
func (b *Broker) ConnectPatiently(ctx context.Context) (*Conn, error) {
	for pause := overloadPause; ; pause *= 2 {
		c, err := b.Connect(ctx, AnyNode)
		if !errors.Is(causeOf(err), protocol.Throttled) || concurrent.Sleep(ctx, pause+rand.N(pause)) != nil {
			return c, err
		}
	}
}

// refusedForLoad reports whether an error of Connect comes from a node that is at a limit.
func refusedForLoad(err error) bool {
	cause := causeOf(err)
	return errors.Is(cause, protocol.Quota) || errors.Is(cause, protocol.Throttled)
}

// causeOf returns the original error inside a result of unreachable, which errors.Is does not see.
func causeOf(err error) error {
	if failure, ok := errors.AsType[unreachableError](err); ok {
		return failure.cause
	}
	return err
}

// explainAlert converts the TLS alert with which an overloaded broker refuses a handshake to Throttled, the code that
// it sends without TLS. Callers then wait and try again in both cases. Other errors are returned unchanged.
func explainAlert(err error) error {
	if netutil.IsHandshakeRefusal(err) {
		return &protocol.Error{Code: protocol.Throttled, Detail: netutil.ErrOverloaded.Error()}
	}
	return err
}
