package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// steadyEchoes is how many echoes in a row, one per Options.Timeout, the direct path must return before it replaces a
// tunnel. Each change of route interrupts calls and streams, so a path that comes and goes is not used.
const steadyEchoes = 10

var errDirectAgain = errors.New("changing from a relay to the direct connection")

// route is the way to a node: an address, or a tunnel. Each node chooses it for the connections that it dials.
type route struct {
	addr string // with a tunnel, only a name for messages

	via     meta.NodeID     // the node that carries the tunnel, or 0
	life    context.Context // of the tunneled connections
	cause   error           // why the direct path is not used
	timeout time.Duration   // in which the direct path has to answer
}

// Via returns the node through which this one reaches another, and what is wrong with the direct path. It returns 0
// if the node is down or reached directly.
func (n *Net) Via(node meta.NodeID) (through meta.NodeID, cause error) {
	if s := n.session(node); s != nil {
		return s.route.via, s.route.cause
	}
	return 0, nil
}

// keep keeps this node connected to the link's node until that node is removed. It dials directly, and meanwhile
// watches for the case that only a tunnel through a third node works. It then uses the tunnel until that fails or the
// direct path is back. It starts only after Start has checked that this process is not a copy.
func (k *nodeLink) keep() {
	<-k.net.cleared
	if k.net.options.NoTunnel {
		k.keepDirect(k.life)
		return
	}
	for k.life.Err() == nil {
		ctx, cancel := context.WithCancel(k.life)
		var direct sync.WaitGroup
		direct.Go(func() { k.keepDirect(ctx) })
		r, found := k.awaitTunnel()
		cancel()
		direct.Wait()
		if found {
			k.useTunnel(r)
		}
	}
}

// awaitTunnel waits until the node can be reached through a tunnel but not directly, and returns that route. It returns
// false when the link has ended. It looks for a tunnel only after the node was down at two checks in a row, which also
// gives the owners of its streams the time to close them.
func (k *nodeLink) awaitTunnel() (route, bool) {
	wasDown := false
	for concurrent.Sleep(k.life, k.net.options.Timeout) == nil {
		down := !k.answers.isConnected()
		if down && wasDown {
			if r, found := k.findTunnel(); found {
				// The direct path is tested last, because the node may only just have started.
				r.cause = k.testDirect(k.life, r.timeout, 1)
				if r.cause != nil && !k.answers.isConnected() {
					return r, true
				}
			}
		}
		wasDown = down
	}
	return route{}, false
}

// findTunnel looks for a member that can carry a tunnel to the link's node. It asks the members, in no fixed order,
// whether they reach the node, and returns the route through the first one that also passes a test with one echo. The
// echo's duration sets how long the direct path gets to answer.
func (k *nodeLink) findTunnel() (route, bool) {
	n := k.net
	for via := range *n.links.Load() {
		ctx, cancel := context.WithTimeout(k.life, handshakeTimeout)
		r := route{addr: "through node " + via.String(), via: via, life: ctx}
		var took time.Duration
		_, err := n.Call(ctx, via, nodeop.Tunnel, tunnelRequest(k.node))
		if err == nil {
			n.probeSessions()
			took, err = k.test(ctx, r, handshakeTimeout, 1)
		}
		cancel()
		if err == nil {
			r.timeout = n.options.Timeout + 4*took // a handshake takes several round trips
			return r, true
		}
	}
	return route{}, false
}

// probeSessions tests all sessions with a large ping, because the members disagree about whether a node is up. If that
// node loses large packets on all paths, no tunnel can work. Its idle sessions would then keep it up for some members,
// and it could lead partitions with them that the others cannot reach.
func (n *Net) probeSessions() {
	for _, k := range *n.links.Load() {
		k.probeDue.Store(true)
	}
}

// useTunnel runs one session through a tunnel, until it fails or the direct path is steady.
func (k *nodeLink) useTunnel(r route) {
	var watching sync.WaitGroup
	defer watching.Wait()
	life, end := context.WithCancelCause(k.life)
	defer end(nil)
	r.life = life
	watching.Go(func() {
		for concurrent.Sleep(life, k.net.options.Timeout) == nil {
			if k.testDirect(life, r.timeout, steadyEchoes) == nil {
				end(errDirectAgain)
			}
		}
	})
	s, err := k.open(life, r)
	if err != nil {
		k.fail(r.addr, err)
		return
	}
	k.serve(life, s)
}

// testDirect checks whether the node can be reached without a tunnel. It tests all known addresses side by side, and
// returns nil if one of them returns the given number of echoes, each within timeout.
func (k *nodeLink) testDirect(ctx context.Context, timeout time.Duration, echoes int) error {
	addrs := k.addrs()
	if len(addrs) == 0 {
		return errors.New("its address is unknown")
	}
	_, _, err := netutil.Race[time.Duration]{Addrs: addrs, Discard: func(time.Duration) {}, Connect: func(ctx context.Context, addr string) (time.Duration, error) {
		return k.test(ctx, route{addr: addr}, timeout, echoes)
	}}.Run(ctx)
	return err
}

// test checks that a route really carries data, since a path can accept connections and still lose large packets. On a
// separate connection it has the node send back probeSize bytes, echoes times, each within timeout. It returns the
// duration of the last echo.
func (k *nodeLink) test(ctx context.Context, r route, timeout time.Duration, echoes int) (took time.Duration, err error) {
	dialing := ctx
	// Only a test with one echo limits the time to dial. A longer test is in no hurry, and a slow name server must not
	// keep a tunnel in use.
	if echoes == 1 {
		var cancel context.CancelFunc
		dialing, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	nc, _, err := k.connect(dialing, r, forEcho)
	if err != nil {
		if dialing.Err() != nil {
			err = fmt.Errorf("no answer from %s", r.addr)
		}
		return 0, err
	}
	defer hangUp(nc)
	defer context.AfterFunc(ctx, func() { hangUp(nc) })()
	payload := make([]byte, probeSize)
	for i := range echoes {
		if i > 0 && concurrent.Sleep(ctx, k.net.options.Timeout) != nil {
			return 0, ctx.Err()
		}
		began := time.Now()
		late := time.AfterFunc(timeout, func() { hangUp(nc) })
		if _, err = nc.Write(payload); err == nil {
			_, err = io.ReadFull(nc, payload)
		}
		late.Stop()
		if err != nil {
			return 0, fmt.Errorf("a connection to %s opens, but does not carry %d bytes; check the MTU of the path, and its packet loss", r.addr, probeSize)
		}
		took = time.Since(began)
	}
	return took, nil
}

// echo is the other side of test: it sends back each block of probeSize bytes, at most steadyEchoes times. It sets no
// deadline, because the dialer's pace depends on the dialer's own timeout. TCP keep-alives end an abandoned connection.
func (k *nodeLink) echo(nc net.Conn) {
	defer context.AfterFunc(k.life, func() { hangUp(nc) })()
	payload := make([]byte, probeSize)
	for range steadyEchoes {
		if _, err := io.ReadFull(nc, payload); err != nil {
			return
		}
		if _, err := nc.Write(payload); err != nil {
			return
		}
	}
}
