package monitor

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
)

// mark is a group in a partition at one time.
type mark struct {
	at   int64 // by Broker.Steady, as are the other times
	end  uint64
	read uint64 // messages committed since the first sample, without those that were removed first
}

// progress is what the samples have seen of a group in a partition that this node leads.
type progress struct {
	now, newer, older mark // rates are measured from older

	committed uint64 // or offset.None
	next      uint64 // the first uncommitted message that the log has
	passed    uint64 // by Groups.Progress
	moved     int64  // when committed last changed, or the first sample

	seen, owned bool
	caughtUp    bool // the last commit covered all that the sample before it had seen
	ownerless   bool // no member owned the partition before or after the last commit
}

// advanced returns the progress after another look at the group in the partition, at the steady time at. It notes how
// many messages the group has committed since the last look, and when it last moved.
func (g progress) advanced(p *broker.Partition, group string, at int64) progress {
	old := g
	state, passed := p.Groups().Progress(group)
	g.passed = passed
	g.now.at, g.now.end = at, p.PartLog().Visible().Offset
	g.seen, g.owned, g.committed, g.next = true, state.Owner.Member != 0, state.Committed, p.PartLog().StreamStart()
	if g.committed != offset.None {
		g.next = max(g.next, g.committed)
	}
	switch {
	// This is the first look, so there is nothing to compare with.
	case !old.seen:
		g.newer, g.older, g.moved = g.now, g.now, at
	case g.committed != old.committed:
		read := g.passedSince(old)
		g.now.read += read
		g.moved = at
		// The group has caught up if its commits, and not a removal of messages, took it to the end seen at the last look.
		g.caughtUp = g.next >= old.now.end && old.next+read >= old.now.end
		// If commits pass messages without an owner, a reader commits without joining the group. A seek passes none.
		g.ownerless = !g.owned && !old.owned && read > 0
	case g.owned && !old.owned: // a new member gets time for its first commit
		g.moved, g.caughtUp = at, false
	}
	return g
}

// passedSince returns how many messages the group has committed since an earlier look.
func (g progress) passedSince(old progress) uint64 {
	if g.passed < old.passed { // the count has started again
		return g.passed
	}
	return g.passed - old.passed
}

// rotated moves the marks on once the newer one is about half a window old, so that rates are measured over at most
// activity.Window.
func (g progress) rotated() progress {
	if time.Duration(g.now.at-g.newer.at) > (activity.Window-activity.Interval)/2 {
		g.older, g.newer = g.newer, g.now
	}
	return g
}

// since returns the progress as it applies to a group that was first sampled at firstSeen. It is used on the entry that
// groups without a position in a partition share, whose marks can be older than the group. The time before firstSeen
// must count neither for the group's rates nor as a pause.
func (g progress) since(firstSeen int64) progress {
	g.moved = max(g.moved, firstSeen)
	if g.newer.at < firstSeen {
		g.newer = g.now
	}
	if g.older.at < firstSeen {
		g.older = g.newer
	}
	return g
}

// oldest returns the age of the group's first uncommitted message. With full detail it reads that from the log.
// Otherwise, or if the read fails, it estimates the age from the oldest mark at which the message was already there,
// and returns 0 for a message newer than both marks.
func (g progress) oldest(p *broker.Partition, detail partition.Detail) time.Duration {
	if detail == partition.InFull {
		if lag, err := p.Groups().Lag(g.next); err == nil && lag.Millis != protocol.LagUnknownMillis {
			return time.Duration(lag.Millis) * time.Millisecond
		}
	}
	switch {
	case g.next < g.older.end:
		return max(time.Duration(g.now.at-min(g.older.at, g.moved)), activity.PromptCommit)
	case g.next < g.newer.end:
		return time.Duration(g.now.at - g.newer.at)
	}
	return 0
}

// reading describes a group in one partition for its diagnosis: its lag and rates, and whether it is late or stuck. It
// reads the disk only in full detail, and only if the group may be late.
func (g progress) reading(p *broker.Partition, detail partition.Detail) *activity.GroupReading {
	quiet, seconds := time.Duration(g.now.at-g.moved), max(time.Duration(g.now.at-g.older.at), time.Second).Seconds()
	r := &activity.GroupReading{Partitions: 1, Lag: g.now.end - min(g.now.end, g.next), Active: g.owned || g.ownerless && quiet < activity.CommitGap,
		Flow: activity.Flow{Published: float64(g.now.end-min(g.now.end, g.older.end)) / seconds, Committed: float64(g.now.read-g.older.read) / seconds}}
	r.Lag -= p.Tracker().CountAborted(g.next, g.now.end)
	r.Transaction = p.Tracker().HoldingTransaction()
	if g.committed != offset.None {
		r.Removed = g.next - g.committed
		r.Losing = r.Removed > 0 && r.Lag > 0 // without a message to read, the group has no reason to commit
	}
	// A group that caught up with its last commit is not late until its next commit is overdue.
	if r.Lag == 0 || g.caughtUp && quiet < activity.CommitGap {
		return r
	}
	oldest := g.oldest(p, detail)
	if oldest < activity.PromptCommit {
		return r
	}
	name := fmt.Sprintf("%s/%d", p.Topic().Name(), p.Number())
	r.Late, r.LateFlow, r.Oldest, r.Slowest = 1, r.Flow, oldest, name
	if stuck := min(quiet, oldest); stuck >= activity.CommitGap {
		r.Stuck, r.StuckFor, r.StuckIn = 1, stuck, name
	}
	return r
}
