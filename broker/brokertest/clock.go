package brokertest

import (
	"context"
	"math"
	"sync/atomic"
	"time"
)

// maxSteps bounds the moments at which Advance stops on its way.
const maxSteps = 10_000

// clock is the machine's, set forward by what Advance was told. It stays so over Restart.
type clock struct{ ahead atomic.Int64 } // ns

func (c *clock) now() int64 { return time.Now().UnixNano() + c.ahead.Load() }

// Now returns the broker's time: the machine's time plus all calls of Advance.
func (b *Broker) Now() time.Time { return time.Unix(0, b.clock.now()) }

// Advance moves the broker's clock forward by d, and returns when all work that is due by then is done: delayed and
// recurring messages are published, leases and retry timers have expired, dead messages are dead-lettered, retention
// has run, and group members whose session has expired are removed. It stops at each due time in order, so a retry
// after an expired lease is scheduled as it would be in real time. The timers of clients and the broker's connection
// timers do not move, so no connection is closed for being idle.
//
// Nothing is leased until the end, when ready messages are delivered with their full visibility timeout. One Advance
// therefore costs a message at most one attempt.
//
// Bounds: after 10,000 steps it jumps to the end. Advance(0) runs what is due now.
func (b *Broker) Advance(d time.Duration) {
	b.t.Helper()
	if d < 0 || b.Broker == nil {
		b.t.Fatalf("brokertest: Advance(%v) on a running broker: %v", d, b.Broker != nil)
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	b.leasing.pause()
	defer b.leasing.resume()
	left := int64(d)
	for range maxSteps {
		b.due(ctx)
		next := b.Broker.Due()
		if left == 0 || next == math.MaxInt64 {
			break
		}
		step := min(max(next-b.clock.now(), 0), left)
		b.clock.ahead.Add(step)
		left -= step
	}
	b.clock.ahead.Add(left)
	b.due(ctx)
	b.Broker.Tend(ctx)
	b.due(ctx)
	if err := ctx.Err(); err != nil {
		b.t.Fatalf("brokertest: due work did not finish within %v", patience)
	}
}

// due does what is due now.
func (b *Broker) due(ctx context.Context) {
	for (b.Broker.Tick() || b.Broker.PublishCron(ctx)) && ctx.Err() == nil {
	}
	b.Broker.Bury(ctx)
	b.Server.Groups().Tick()
}
