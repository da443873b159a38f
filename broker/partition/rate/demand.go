package rate

import (
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
)

// A flow, in this file, is the ready jobs of one priority (lane) in one partition, as in fair queuing; it has nothing
// to do with flows of jobs. Its virtual time is the tokens that it has received, divided by its weight, and the flow
// with the lowest is served next.

// When a rate is the limit, the bucket decides which job runs next, and not the worker. In a queue with fair or
// strict_lanes, partitions therefore ask for one lane at a time and say how many keys wait in it. The bucket serves them
// by weighted fair queuing on two levels: lanes by their weights or strictly, and within a lane, partitions by their keys.

const (
	// grantGrace is how long a partition that has more jobs keeps its turn after a grant, so that it can ask again.
	grantGrace = 100 * time.Millisecond
	// flowMemory is what a flow takes with the spare capacity of its list, in bytes.
	flowMemory = 96
)

// laneFlow is one lane of one partition.
type laneFlow struct {
	clusterapi.Demand
	partition uint32
	served    float64 // virtual time: tokens for each key
	until     int64   // when it loses its turn, ns since 1970
	refused   bool    // it waits for the time that it was told
}

// demands is the state of the shared bucket for a queue with fair or strict_lanes.
//
// Bounds: protocol.Lanes flows for each partition.
type demands struct {
	flows []laneFlow
	lanes [protocol.Lanes]struct {
		served float64 // virtual time: tokens for each unit of laneWeight
		clock  float64 // the highest virtual time at which one of its flows was served
	}
	clock float64 // the same for lanes
}

// laneWeight returns the share of tokens that a priority gets, relative to the lowest priority, whose weight is 1.
func laneWeight(lane protocol.Lane) float64 {
	return float64(protocol.LaneWeights[lane]) / float64(protocol.LaneWeights[protocol.Lanes-1])
}

// memory returns the bytes that d counts against the memory budget. d is nil in a queue that has never needed it.
func (d *demands) memory() int64 {
	if d == nil {
		return 0
	}
	return int64(len(d.flows)) * flowMemory
}

// GrantByDemand answers a partition's request for tokens in a queue with fair or strict_lanes, where the bucket decides
// whose jobs run next. It keeps back the tokens for the jobs of other partitions and priorities that are due first, and
// grants what is left. If nothing is left, it says how long to wait. A request that wants no tokens only returns unused
// ones.
func (l *Limiter) GrantByDemand(r clusterapi.TokenRequest, strict bool, now int64) (g clusterapi.TokenGrant) {
	l.tokens += float64(r.Unused)
	l.fill(l.perSecond(), now)
	if l.demands == nil {
		l.demands = new(demands)
	}
	if r.Demand.Keys == 0 || r.Demand.Lane >= protocol.Lanes { // the partition may not know yet that the queue shares by demand
		r.Demand = clusterapi.Demand{Lane: protocol.LaneNormal, Keys: 1, Ready: r.Want}
	}
	d, capacity := l.demands, bucketCapacity(l.perSecond())
	// A flow is the jobs of one priority (lane) in one partition. It keeps its turn until f.until.
	f := d.flowOf(r.Partition, r.Demand)
	if r.Want == 0 {
		d.charge(f, -r.Unused)
		f.until = 0
		if r.KeepTurn { // its client must repeat the request, so it still counts as waiting
			f.refused, f.until = true, now+int64(turnGrace)
		}
		return g
	}
	d.limitCredit(f, capacity, now)
	ahead := d.aheadOf(f, strict, now)
	// A full bucket serves any request, so that no rate is lost to a partition whose workers are busy.
	reserved := max(float64(ahead.refused), min(float64(ahead.jobs), capacity-1))
	free := l.tokens - reserved
	if ahead.urgent > 0 { // with strict_lanes, nothing is granted while a higher priority waits
		free = min(0, free-float64(ahead.urgent))
	}
	f.refused = free < 1
	if f.refused {
		g.Wait = timeToAccrue(min(1-free, l.perSecond()*longestTokenWait.Seconds()), l.perSecond())
		f.until = now + int64(g.Wait+turnGrace)
		return g
	}
	g.Tokens = min(r.Want, int(free))
	l.tokens -= float64(g.Tokens)
	lane := &d.lanes[f.Lane]
	// Advance the virtual times, from which limitCredit measures how far behind an idle flow or lane may be.
	lane.clock, d.clock = max(lane.clock, f.served), max(d.clock, lane.served)
	d.charge(f, g.Tokens)
	f.until = now + int64(grantGrace)
	return g
}

// flowOf returns the entry for a partition's jobs of one priority, which it creates if needed, and updates it with the
// demand that the partition has just reported. The pointer is valid until the next call.
func (d *demands) flowOf(partition uint32, demand clusterapi.Demand) *laneFlow {
	i := slices.IndexFunc(d.flows, func(f laneFlow) bool { return f.partition == partition && f.Lane == demand.Lane })
	if i < 0 {
		i = len(d.flows)
		d.flows = append(d.flows, laneFlow{partition: partition})
	}
	d.flows[i].Demand = demand
	return &d.flows[i]
}

func (f *laneFlow) isWaiting(now int64) bool { return f.Ready > 0 && now < f.until }

// charge advances the virtual times of a flow and of its lane for the tokens that the flow has got, which moves it back
// in the order. A negative number gives back unused tokens.
func (d *demands) charge(f *laneFlow, tokens int) {
	f.served += float64(tokens) / float64(f.Keys)
	f.Ready -= max(tokens, 0)
	d.lanes[f.Lane].served += float64(tokens) / laneWeight(f.Lane)
}

// limitCredit keeps a flow or lane that was idle from claiming all the turns that it has missed, by raising its virtual
// time to at most one round behind the others. One that has been waiting may also be a full bucket (capacity) behind,
// because others can take that much during one wait.
func (d *demands) limitCredit(f *laneFlow, capacity float64, now int64) {
	flowCredit, laneCredit := 1.0, 1.0
	if f.isWaiting(now) {
		flowCredit += capacity / float64(f.Keys)
	}
	if slices.ContainsFunc(d.flows, func(other laneFlow) bool { return other.Lane == f.Lane && other.isWaiting(now) }) {
		laneCredit += capacity / laneWeight(f.Lane)
	}
	lane := &d.lanes[f.Lane]
	f.served = max(f.served, lane.clock-flowCredit)
	lane.served = max(lane.served, d.clock-laneCredit)
}

// precedence is what should be served before the next job of a flow.
type precedence struct {
	jobs    int
	refused int // the flows of those jobs that wait for a token
	urgent  int // further jobs, of higher lanes in a queue with strict_lanes
}

// aheadOf counts the waiting jobs that fair queuing serves before the next job of f. Within its lane, those are the
// jobs of other partitions with an earlier virtual time. Other lanes count by their weights, or with strict, all higher
// lanes come first.
func (d *demands) aheadOf(f *laneFlow, strict bool, now int64) precedence {
	var ofLane [protocol.Lanes]precedence
	turn := f.served + 1/float64(f.Keys)
	for i := range d.flows {
		other := &d.flows[i]
		if other == f || !other.isWaiting(now) {
			continue
		}
		jobs := other.Ready
		if other.Lane == f.Lane {
			jobs = turnsBefore(turn, other.served, float64(other.Keys), jobs)
		}
		ofLane[other.Lane].jobs += jobs
		if other.refused && jobs > 0 {
			ofLane[other.Lane].refused++
		}
	}
	ahead := ofLane[f.Lane]
	laneTurn := d.lanes[f.Lane].served + 1/laneWeight(f.Lane)
	for lane := range protocol.Lanes {
		switch waiting := ofLane[lane]; {
		case strict && lane < f.Lane:
			ahead.urgent += waiting.jobs
		case !strict && lane != f.Lane:
			jobs := turnsBefore(laneTurn, d.lanes[lane].served, laneWeight(lane), waiting.jobs)
			ahead.jobs += jobs
			ahead.refused += min(jobs, waiting.refused)
		}
	}
	return ahead
}

// turnsBefore returns how many of the waiting jobs of a flow or lane come before the virtual time turn. served is that
// flow's own virtual time, and each of its jobs advances it by 1/weight. A tie does not count, so that two flows never
// wait for each other.
func turnsBefore(turn, served, weight float64, jobs int) int {
	const roundingError = 1e-6
	turns := math.Ceil((turn-served)*weight-roundingError) - 1
	return int(max(0, min(turns, float64(jobs))))
}
