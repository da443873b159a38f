package queue

import (
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// This file keeps partitions whose leaders are far away from slowing down the others.
//
// A request occupies its part of the window until it is answered, so partitions with a distant leader would soon occupy
// all of it. Short jobs are therefore prefetched from them outside the window. With long jobs or a fixed window, they share
// half of it while other partitions have messages.

// noteRoundTrip records how long a partition took to answer a request for messages, and decides whether the partition
// is distant: much slower than the quickest one. With strict priorities no partition is distant, because the order of
// lanes matters more than speed. The caller holds mu.
func (c *consumer) noteRoundTrip(p *queuePart, took time.Duration) {
	p.took, p.measured = p.took.Then(took), true
	muchQuicker := func(other *queuePart) bool { return other.measured && p.took.SlowBeside(other.took.Last) }
	clustered := p.conn.Hello.Cluster != ""
	maybeSlow := p.took.SlowBeside(0) // spares the search
	p.distant = clustered && !c.pool.strict && maybeSlow && slices.ContainsFunc(c.parts, muchQuicker)
	if p.distant || c.window.distant {
		c.window.distant = slices.ContainsFunc(c.parts, func(other *queuePart) bool { return other.distant })
	}
	if !p.distant { // the window is sized for the near partitions
		c.window.recordRoundTrip(took)
	}
}

// distantRoom returns how many messages may be requested from distant partitions. With short jobs they have an
// allowance outside the window. Otherwise they share half of the window, unless no near partition has messages. The
// caller holds mu.
func (c *consumer) distantRoom() int {
	if !c.window.distant {
		return math.MaxInt
	}
	// requested counts the messages asked of distant partitions. contended says that a near partition has messages or
	// an open request.
	requested, contended := 0, false
	for _, p := range c.parts {
		switch {
		case !p.distant:
			contended = contended || p.asking || p.ready != [protocol.Lanes]uint32{}
		case p.asking:
			requested += p.request.n
		}
	}
	if ahead := c.window.distantAhead(); ahead > 0 {
		return ahead - requested
	}
	if !contended {
		return math.MaxInt
	}
	return max(c.window.size/2, 1) - requested
}

// passedOver reports whether p is skipped when messages are requested: its leader is far away, and such partitions
// already have as many unanswered requests as they may. The caller holds mu.
func (o *pool) passedOver(p *queuePart) bool { return p.distant && o.distantRoom <= 0 }

// pickDistant returns the next distant partition that has messages in a lane. Distant partitions have their own
// round-robin position, because the common rotation often skips them. The caller holds mu.
func (c *consumer) pickDistant(lane protocol.Lane) *queuePart {
	for i := range c.parts {
		if p := c.parts[(c.pool.nextDistant[lane]+i)%len(c.parts)]; p.distant && p.ready[lane] > 0 && !p.asking {
			return p
		}
	}
	return nil
}
