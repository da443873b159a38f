package behavior

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
)

// kept holds a driver's connections while its costs are measured, as a long-lived program would. The cases connect for
// each call instead, so that no call depends on an earlier one.
type kept struct {
	scene     *scene
	transport *http.Transport
	byKind    sync.Map // string → what Use has opened
}

// keepConnections makes the driver keep its connections until the test ends.
func (s *scene) keepConnections() {
	transport := s.at.Transport()
	transport.DisableKeepAlives = false
	s.Cleanup(transport.CloseIdleConnections)
	s.at.kept = &kept{scene: s, transport: transport}
}

// Use calls use with a client of this kind. It opens and ends one, unless the endpoint keeps its connections.
func Use[C any](e Endpoint, kind string, open func() (C, error), end, use func(C) error) error {
	if e.kept != nil {
		if c, found := e.kept.byKind.Load(kind); found {
			return use(c.(C))
		}
	}
	c, err := open()
	if err != nil {
		return err
	}
	if e.kept == nil {
		return errors.Join(use(c), end(c))
	}
	e.kept.byKind.Store(kind, c)
	e.kept.scene.Cleanup(func() { e.kept.scene.ok(end(c)) })
	return use(c)
}

// Transport reaches the first address that accepts a connection, as a load balancer would.
func (e Endpoint) Transport() *http.Transport {
	if e.kept != nil {
		return e.kept.transport
	}
	dial := func(ctx context.Context, network, _ string) (conn net.Conn, err error) {
		for _, addr := range e.Addrs {
			if conn, err = e.Dial(ctx, network, addr); err == nil {
				break
			}
		}
		return conn, err
	}
	return &http.Transport{DisableKeepAlives: true, DialContext: dial}
}
