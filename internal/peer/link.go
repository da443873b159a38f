package peer

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/meta"
	"github.com/millrace-mq/millrace/protocol"
)

// link is this node's relation to one other member.
type link struct {
	net     *Net
	node    meta.NodeID
	life    context.Context
	remove  context.CancelFunc
	retry   chan struct{}           // capacity 1: dial now
	session atomic.Pointer[session] // nil while the node is down
	build   atomic.Pointer[Build]   // nil until the first handshake

	patience patience

	mu sync.Mutex
	// The addresses that are tried in turn: from the node's last handshake, from a seed, and from the metadata.
	announced, probed, recorded string
	failure                     error                // why the node is down
	inbound                     map[purpose]*inbound // the node's connections to this one
}

func newLink(n *Net, node meta.NodeID) *link {
	k := &link{net: n, node: node, retry: make(chan struct{}, 1), failure: errors.New("not connected yet"), inbound: map[purpose]*inbound{}}
	k.life, k.remove = context.WithCancel(n.life)
	return k
}

// setAddr sets one of the link's addresses.
func (k *link) setAddr(field *string, addr string) {
	k.mu.Lock()
	changed := *field != addr
	*field = addr
	k.mu.Unlock()
	if changed {
		k.dialNow()
	}
}

func (k *link) dialNow() {
	select {
	case k.retry <- struct{}{}:
	default:
	}
}

func (k *link) addrs() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	var list []string
	for _, addr := range []string{k.announced, k.probed, k.recorded} {
		if addr != "" && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	return list
}

// keep dials the node, and dials it again whenever it goes down.
func (k *link) keep() {
	for {
		for _, addr := range k.addrs() {
			s, err := k.open(addr)
			if err == nil {
				k.serve(s)
				break
			}
			k.fail(addr, err)
		}
		select {
		case <-k.retry:
		case <-time.After(k.net.options.Timeout / pingsPerTimeout):
		case <-k.life.Done():
			return
		}
	}
}

// fail records why the node is down, and logs a refusal once.
func (k *link) fail(addr string, err error) {
	k.mu.Lock()
	repeated := k.failure.Error() == err.Error()
	k.failure = err
	k.mu.Unlock()
	if _, refused := err.(*protocol.Error); refused && !repeated {
		k.net.logRefusal("a member refuses this node", addr, err)
	}
}

func (k *link) open(addr string) (*session, error) {
	n := k.net
	var senders []*sender
	for _, p := range []purpose{forControl, forData, forCalls} {
		nc, remote, err := n.options.connect(k.life, addr, p, k.node)
		if err != nil {
			for _, s := range senders {
				hangUp(s.nc)
			}
			return nil, err
		}
		k.build.Store(&remote.Build)
		senders = append(senders, newSender(nc, &n.counts, n.options.Log))
	}
	s := &session{addr: addr, lanes: [2]*sender{senders[Control], senders[Data]}}
	s.calls.out = senders[2]
	s.life, s.end = context.WithCancelCause(k.life)
	return s, nil
}
