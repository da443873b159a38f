package main

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// fault takes the leadership from a node of a cluster.
type fault struct {
	inject, repair func(c peer.Cluster, leader int) error
}

var (
	killing      = faultLoad(sendSignal(syscall.SIGKILL), func(c peer.Cluster, leader int) error { return c.Nodes().Start(leader) })
	freezing     = faultLoad(sendSignal(syscall.SIGSTOP), sendSignal(syscall.SIGCONT))
	transferring = faultLoad(func(c peer.Cluster, _ int) error { return c.Transfer() }, func(peer.Cluster, int) error { return nil })
)

func faultLoad(inject, repair func(peer.Cluster, int) error) *load {
	return &load{connect: (*contender).connectSender, turn: (*contender).gap, fault: &fault{inject, repair}}
}

func sendSignal(s syscall.Signal) func(peer.Cluster, int) error {
	return func(c peer.Cluster, node int) error { return c.Nodes().Signal(node, s) }
}

// connectSender adds a producer that retries over a failover. Its send returns when the message is acknowledged.
func (c *contender) connectSender(ctx context.Context) error {
	send, err := c.server.cluster.Sender()
	if err != nil {
		return err
	}
	p := &producer{wait: func(context.Context) error { return nil }, close: func() {}}
	p.send = func(_ context.Context, _, value []byte) { p.failed.set(send(value)) }
	c.producers = append(c.producers, p)
	c.send(ctx, 0, 1)
	return p.flush(ctx)
}

// gap injects a fault while one producer sends one message at a time, and measures the longest wait for an
// acknowledgement.
func (c *contender) gap(ctx context.Context) (t Turn, err error) {
	const (
		lead       = 50 * time.Millisecond // of sending before the fault
		afterFault = 20                    // messages
	)
	cluster, f := c.server.cluster, c.load.fault
	leader, err := peer.AwaitLeader(cluster)
	if err != nil {
		return t, err
	}
	injected := make(chan error, 1)
	time.AfterFunc(lead, func() { injected <- f.inject(cluster, leader) })
	for sent := 0; sent < afterFault && err == nil; {
		if len(injected) > 0 {
			sent++
		}
		began := time.Now()
		c.send(ctx, 0, 1)
		err = errors.Join(c.producers[0].flush(ctx), ctx.Err())
		t.Gap = max(t.Gap, time.Since(began))
	}
	if err := errors.Join(err, <-injected, f.repair(cluster, leader)); err != nil {
		return t, err
	}
	_, err = peer.AwaitLeader(cluster) // the recovery must not slow the next side's turn
	return t, err
}
