// Package testenv runs the real broker in virtual time, on an in-memory disk and an in-memory network.
// It is the default way to test millrace:
//
//	func TestSomething(t *testing.T) {
//		testenv.Run(t, func(t *testing.T) {
//			b := testenv.Start(t)
//			c := b.Client()
//			…
//			synctest.Wait()            // every goroutine has done what it can without time passing
//			testenv.Sleep(time.Minute) // a minute passes for the broker and its clients
//		})
//	}
//
// Time advances only while every goroutine is blocked, so no timer fires in the middle of a step, and a
// goroutine that outlives the test fails it. A goroutine that waits for a mutex does not count as
// blocked: a test that stalls the disk under a lock must synchronize with channels instead.
//
// Tests whose subject is the operating system use package system.
package testenv

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// Run runs test in a synctest bubble. Subtests cannot start inside a bubble: call Run in each subtest.
func Run(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	synctest.Test(t, test)
}

// Start runs a broker until the test ends. It must be called inside Run. The broker listens on memnet, and
// its disk is memory unless the options name a directory.
func Start(t *testing.T, options ...brokertest.Options) *brokertest.Broker {
	t.Helper()
	synctest.Wait() // panics outside a bubble
	var o brokertest.Options
	if len(options) > 0 {
		o = options[0]
	}
	o.Memory = o.Dir == ""
	o.Network = network{}
	change := o.Broker
	o.Broker = func(bo *broker.Options) {
		bo.JournalBytes = 0
		if change != nil { // brokertest turns the journal off
			change(bo)
		}
	}
	return brokertest.Start(t, o)
}

// Sleep lets d of virtual time pass and returns once everything that became due has run.
func Sleep(d time.Duration) {
	synctest.Wait() // panics outside a bubble
	time.Sleep(d)
	synctest.Wait()
}

// network is memnet as a brokertest.Network.
type network struct{}

func (network) Listen(addr string) (net.Listener, error) { return memnet.Listen(addr) }

func (network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return memnet.Dial(ctx, "tcp", addr)
}
