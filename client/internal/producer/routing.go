package producer

import (
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// This file moves each pipeline, which sends a producer's messages to one partition, to the connection of the
// partition's leader. It also steers messages without a key away from partitions that have no leader.

// Rerouted implements wire.Source. The route to a partition may have changed, so the pipeline starts or cancels a move to
// another connection.
func (l *pipeline) Rerouted() {
	l.p.mu.Lock()
	was := l.moving
	if l.moving = l.betterConn() != nil; !l.moving && !was {
		l.p.mu.Unlock()
		return
	}
	l.advance()
	l.p.unlock(byWriter)
}

// betterConn returns the connection that the pipeline should move to, or nil. The caller holds mu.
func (l *pipeline) betterConn() *wire.Conn {
	if c := l.p.set.Link.Route(l.topic.name, l.partition); c != l.conn && !l.aborted {
		return c
	}
	return nil
}

// move switches the pipeline to a better connection, but only once nothing is unanswered on the old one, so that later
// messages cannot overtake. Messages with durability none get no answer. If some were sent, move returns true, and the
// caller must first confirm them with sendBarrier. The caller holds mu.
func (l *pipeline) move() (needsBarrier bool) {
	if l.inFlight.Len() > 0 || l.opening || l.initPending || l.barrierPending {
		return false
	}
	c := l.betterConn()
	if c != nil && l.needsBarrier {
		l.barrierPending = true
		return true
	}
	l.moving = false
	if c == nil { // there is no better connection
		return false
	}
	l.dropHandle()
	l.setConn(c)
	l.maxRunBytes = protocol.MaxRun
	if n := c.Hello.MaxRun; n > 0 {
		l.maxRunBytes = min(l.maxRunBytes, int(n))
	}
	return false
}

// sendBarrier sends a request whose response confirms the runs of level none that were written to c, which get no ACK.
// A node executes a request about a topic only after the leaders have accepted the runs before it.
func (l *pipeline) sendBarrier(c *wire.Conn) {
	c.Start(&wire.Call{Flags: protocol.DescribeIdentity, Then: func(*wire.Call) {
		l.p.mu.Lock()
		if l.conn == c {
			l.barrierPending, l.needsBarrier = false, false
		}
		l.unlockAndAct()
	}}, protocol.OpTopicDescribe, 0, l.topic.name, nil)
}

// avoidLeaderlessFor is how long messages without a key avoid a partition that was found to have no leader.
const avoidLeaderlessFor = 10 * time.Second

// markLeaderless records that the pipeline's partition has no leader. Messages without a key then go to other
// partitions for a while, instead of waiting for the election.
func (l *pipeline) markLeaderless() {
	l.leaderlessUntil.Store(l.p.now() + int64(avoidLeaderlessFor))
	l.topic.advanceSticky(l.partition)
}

// leaderless reports whether a partition was recently found to have no leader.
func (t *topic) leaderless(partition uint32) bool {
	l := t.existingPipeline(partition)
	if l == nil {
		return false
	}
	until := l.leaderlessUntil.Load()
	return until != 0 && t.p.now() < until
}

// nextWithLeader chooses a partition for messages without a key: the first of the n partitions, from start on, that was
// not recently found without a leader. If all were, it returns start.
func (t *topic) nextWithLeader(start, n uint32) uint32 {
	for i := range n {
		if partition := (start + i) % n; !t.leaderless(partition) {
			return partition
		}
	}
	return start
}

// probeElsewhere keeps an outage of partition 0 from blocking the whole topic. The number of partitions normally comes
// from an OPEN of partition 0. If that partition has no leader, probeElsewhere opens one that c's node leads.
func (t *topic) probeElsewhere(c *wire.Conn) {
	if t.known.Load() != 0 || !t.leaderless(0) {
		return
	}
	c.AskLed(t.name, func(led wire.Led) {
		if led.First() != 0 && t.known.Load() == 0 {
			t.probe(led.First())
		}
	})
}
