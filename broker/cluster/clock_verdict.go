package cluster

import (
	"cmp"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

const (
	// clockTolerance is how far clocks that agree may be apart.
	clockTolerance = 5 * time.Second
	// clockRecovery is how close to the majority a wrong clock must come. The gap to clockTolerance keeps a clock at
	// the limit from moving leaders back and forth.
	clockRecovery = 4 * time.Second
)

// clockOffset is a wall-clock time minus this node's monotonic time at the same moment. It is constant until that
// clock is set, so a jump of this node's wall clock does not invalidate what it knows of other clocks.
type clockOffset = time.Duration

// clockSample is one node's clock, as measured by this node.
type clockSample struct {
	wall      clockOffset   // a lower bound
	roundTrip time.Duration // wall is too low by at most this
	kept      clockOffset   // the time that the node uses, likewise
	anchored  bool          // kept comes from a majority
}

// agrees reports whether the sampled clock may be within clockTolerance of own, which is this node's clock. The sample
// can be too low by its round trip, and gets the benefit of that doubt.
func (s clockSample) agrees(own clockOffset) bool {
	return s.wall-own <= clockTolerance && own-s.wall-s.roundTrip <= clockTolerance
}

// clockVerdict is the result of comparing clocks, and the state from which the next one follows.
type clockVerdict struct {
	state adminwire.ClockState
	alone bool          // the cluster has one node, whose clock is always right
	ahead time.Duration // of this node's wall clock over the time it is compared with; 0 if they agree

	earliest, latest clockOffset // bounds of the right time; equal if anchored
	anchored         bool        // they come from a majority, now or earlier
	start            clockOffset // the wall clock when the node started

	confirmed bool        // there has been a majority since the start
	reference clockOffset // its time at the first verdict
}

// firstClockVerdict is the state of a node that has just started.
func firstClockVerdict(own clockOffset) clockVerdict {
	return clockVerdict{state: adminwire.ClockUnconfirmed, earliest: own, latest: own, start: own}
}

// next returns the verdict on this node's wall clock, own, after a new round of samples. The clock is right if it
// belongs to a majority that agrees, and wrong if a majority agrees without it. Without any majority it is compared
// with the time of an earlier majority, as this node or another remembers it. members counts all nodes, including this
// one and those without a sample.
func (v clockVerdict) next(own clockOffset, others []clockSample, members int) clockVerdict {
	v.alone = members <= 1
	quorum := members/2 + 1
	others = slices.SortedFunc(slices.Values(others), func(a, b clockSample) int { return cmp.Compare(a.wall, b.wall) })
	theirs, outvoted := majorityTime(others, quorum)
	tolerance := clockTolerance
	if outvoted && v.state == adminwire.ClockWrong {
		// A wrong clock must come closer to count as right again, or one at the limit would move leaders back and
		// forth.
		tolerance = clockRecovery
	}
	// A verdict or sample is anchored if its time comes from a majority, now or earlier.
	switch anchor := slices.IndexFunc(others, func(s clockSample) bool { return s.anchored }); {
	case inMajority(own, others, quorum, tolerance):
		return v.anchor(adminwire.ClockAgreed, own, own).confirm()
	case outvoted:
		return v.anchor(adminwire.ClockWrong, own, theirs).confirm()
	case v.anchored:
		return v.withoutMajority(own, v.earliest, others)
	case anchor >= 0:
		return v.withoutMajority(own, others[anchor].kept, others)
	}
	return v.withoutReference(own, others)
}

// anchor returns the verdict with the given state, and with right, which is a majority's time, as the time to use. own
// is this node's wall clock, from which it computes how far that clock is off.
func (v clockVerdict) anchor(state adminwire.ClockState, own, right clockOffset) clockVerdict {
	v.state, v.ahead, v.earliest, v.latest, v.anchored = state, own-right, right, right, true
	return v
}

// confirm records the verdict's time as the reference, if this is the first majority since the node started. Later
// majorities do not change it, so clock.Reference never jumps again.
func (v clockVerdict) confirm() clockVerdict {
	if !v.confirmed {
		v.confirmed, v.reference = true, v.earliest
	}
	return v
}

// withoutMajority gives the verdict when no majority agrees now, but the time of an earlier majority is known. This
// node's clock is wrong if it has left that time. Two clocks that drift apart slowly each stay close to the time that
// their node remembers, so neither is wrong, and they are reported as disputed.
func (v clockVerdict) withoutMajority(own, right clockOffset, others []clockSample) clockVerdict {
	if v = v.anchor(adminwire.ClockWrong, own, right); v.ahead.Abs() > clockTolerance {
		return v
	}
	v.state, v.ahead = adminwire.ClockUnconfirmed, 0
	for _, s := range others {
		if s.anchored && (s.wall-s.kept).Abs() <= clockTolerance && !s.agrees(own) {
			v.state, v.ahead = adminwire.ClockDisputed, own-s.wall
		}
	}
	return v
}

// withoutReference gives the verdict when no majority's time has ever been known. Any clock may then be the right one,
// including this node's before a jump, so earliest and latest are widened to include them all.
func (v clockVerdict) withoutReference(own clockOffset, others []clockSample) clockVerdict {
	v.state, v.ahead, v.earliest, v.latest = adminwire.ClockUnconfirmed, 0, own, own
	for _, s := range append(others, clockSample{wall: v.start}) {
		if s.agrees(own) {
			continue
		}
		v.state, v.earliest, v.latest = adminwire.ClockDisputed, min(v.earliest, s.wall), max(v.latest, s.wall)
		if (own - s.wall).Abs() > v.ahead.Abs() {
			v.ahead = own - s.wall
		}
	}
	if jump := own - v.start; jump.Abs() > clockTolerance {
		v.state, v.ahead = adminwire.ClockJumped, jump
	}
	return v
}

// agreeing returns the samples that may lie between from and from+tolerance.
func agreeing(samples []clockSample, from clockOffset, tolerance time.Duration) []clockSample {
	return slices.DeleteFunc(slices.Clone(samples), func(s clockSample) bool {
		return s.wall+s.roundTrip < from || s.wall-from > tolerance
	})
}

// inMajority reports whether own and enough other clocks to make a quorum are all within tolerance of each other.
func inMajority(own clockOffset, others []clockSample, quorum int, tolerance time.Duration) bool {
	all := append(slices.Clone(others), clockSample{wall: own})
	return slices.ContainsFunc(all, func(first clockSample) bool {
		from := min(first.wall+first.roundTrip, own)
		return own-from <= tolerance && len(agreeing(all, from, tolerance)) >= quorum
	})
}

// majorityTime returns the median of a quorum of sorted samples that agree, if there is one.
func majorityTime(samples []clockSample, quorum int) (clockOffset, bool) {
	for _, first := range samples {
		if set := agreeing(samples, first.wall+first.roundTrip, clockTolerance); len(set) >= quorum {
			return set[(len(set)-1)/2].wall, true
		}
	}
	return 0, false
}
