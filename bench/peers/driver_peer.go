package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// maker returns the entry of peer.All with a name.
func maker(name string) peer.Maker {
	return peer.All[slices.IndexFunc(peer.All, func(m peer.Maker) bool { return m.Name == name })]
}

// openPeer starts a server of the package peer, which has one log of its own.
func openPeer(m peer.Maker, level peer.Level) func(*run, context.Context, *contender) error {
	return func(r *run, ctx context.Context, c *contender) (err error) {
		if m.Missing() {
			return fmt.Errorf("%s is not installed: run .ci/tools bench", m.Binary)
		}
		d := peerDriver{single: c.batch == 1}
		c.server, err = startServer(ctx, r.dir, func(_ context.Context, s *server) (err error) {
			s.versions = []string{m.Version()}
			if c.nodes > 1 {
				d.log, err = s.startPeerCluster(m.NewCluster(), level)
			} else {
				d.log, err = s.startPeer(m.New(), level)
			}
			return err
		})
		c.driver = d
		return err
	}
}

func (s *server) startPeer(p peer.Peer, level peer.Level) (peer.Batcher, error) {
	process, err := p.Start(level, s.dir)
	s.stopPeer = func() {
		p.Close()
		if process != nil {
			process.Stop()
		}
	}
	if err != nil {
		return nil, err
	}
	s.peerUsage = process.Usage
	return p.(peer.Batcher), p.Prepare()
}

func (s *server) startPeerCluster(c peer.Cluster, level peer.Level) (peer.Batcher, error) {
	s.cluster, s.stopPeer = c, c.Stop
	s.peerUsage = func() (gauge.Usage, error) { return c.Nodes().Together().Usage() } // a fault replaces processes
	if err := c.Start(level, s.dir); err != nil {
		return nil, err
	}
	_, err := peer.AwaitLeader(c)
	return c, err
}

// peerDriver drives the one log of a server from the package peer, whatever the topic. Its clients end with the server.
type peerDriver struct {
	log    peer.Batcher
	single bool // producers send one message at a time
}

func (peerDriver) create(context.Context, string) error { return nil }

func (peerDriver) remove(context.Context, string) error { return nil }

func (peerDriver) count(context.Context, string) (int, error) { return 0, errors.ErrUnsupported }

func (peerDriver) read(context.Context, string, int, func([]byte)) error {
	return errors.ErrUnsupported
}

func (d peerDriver) producer(_ context.Context, _ string, number int) (*producer, error) {
	connect := d.log.Batch
	if f, ok := d.log.(peer.Flusher); ok && d.single {
		connect = f.Send
	}
	publish, err := connect(number)
	if err != nil {
		return nil, err
	}
	var batch [][]byte
	p := &producer{close: func() {}}
	p.send = func(_ context.Context, _, value []byte) { batch = append(batch, value) }
	p.wait = func(context.Context) error {
		if len(batch) == 0 {
			return nil
		}
		err := publish(batch)
		batch = batch[:0]
		return err
	}
	return p, nil
}

func (d peerDriver) work(ctx context.Context, _ string, clients int, handle func()) error {
	h, ok := d.log.(peer.Handler)
	if !ok {
		return errors.ErrUnsupported
	}
	return h.Handle(ctx, clients, func([]byte) { handle() })
}
