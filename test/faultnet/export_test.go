package faultnet

import (
	"context"
	"net"

	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// StartOnMemnet is Start on the in-memory network.
func StartOnMemnet(target string, seed uint64, plan Plan) (*Proxy, error) {
	l, err := memnet.Listen("127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p := newProxy(l, func() (net.Conn, error) { return memnet.Dial(context.Background(), "tcp", target) }, seed, plan)
	p.joined.Go(p.accept)
	return p, nil
}
