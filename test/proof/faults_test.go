package proof

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// fault is one kind of failure.
type fault struct {
	name     string
	weight   int
	trait    trait
	overlaps overlaps
	inject   func(r *round, n *node) (heal func())
}

type trait uint8

const (
	masked     trait = iota // on its own, it must not stop any activity
	disruptive              // clients may have to wait until it is healed
	membership              // it starts and ends with all replicas in sync, and leaves a healthy majority
)

// overlaps says which part a fault can have when two are injected together.
type overlaps uint8

const (
	either overlaps = iota
	asFirst
	never
)

const joining, removing, copying = "node joins", "node is removed", "copy of a live node"

var faults = []fault{
	{"kill -9", 4, masked, either, func(_ *round, n *node) func() {
		n.kill()
		return n.start
	}},
	{"power cut", 3, masked, either, func(r *round, n *node) func() {
		n.kill()
		n.disk.cutPower(r.t)
		return n.start
	}},
	{"power cut of all nodes", 1, disruptive, never, (*round).cutAllPower},
	{"SIGSTOP", 3, masked, either, func(r *round, n *node) func() {
		n.process.Signal(r.t, syscall.SIGSTOP)
		return func() { n.process.Signal(r.t, syscall.SIGCONT) }
	}},
	{"two-way partition", 3, masked, either, (*round).partitionMinority},
	{"one-way partition", 3, masked, either, func(r *round, n *node) func() {
		if r.rng.IntN(2) == 0 {
			r.cut(n, r.others(n)...)
		} else {
			for _, other := range r.others(n) {
				r.cut(other, n)
			}
		}
		return r.reconnect
	}},
	{"one link cut", 4, masked, either, (*round).cutLink},
	{"packet loss", 1, disruptive, either, func(r *round, n *node) func() {
		n.filter(fmt.Sprintf("numgen random mod 100 < %d drop", 5+r.rng.IntN(30)))
		return r.reconnect
	}},
	{"peer port blocked", 2, masked, either, (*round).blockPeerPort},
	{"dials blocked", 2, masked, either, (*round).blockDials},
	{"large packets dropped", 2, masked, either, (*round).dropLargePackets},
	{"stalled control connection", 1, masked, asFirst, stall("control")},
	{"stalled data connection", 2, masked, asFirst, stall("data")},
	{"stalled request connection", 1, masked, asFirst, stall("calls")},
	{"stalled forwarding connection", 2, masked, asFirst, stall("stream")},
	{"hung disk", 2, masked, either, func(r *round, n *node) func() { return n.disk.freeze(r.t) }},
	{"full disk", 3, masked, either, (*round).fillDisk},
	{"all disks full", 1, disruptive, never, (*round).fillAllDisks},
	{"clock skew", 2, masked, either, (*round).skewClock},
	{"clock jumps by days", 2, masked, asFirst, (*round).jumpClock}, // a majority of wrong clocks would be believed
	{"clock wrong from the start", 2, masked, asFirst, (*round).startWithWrongClock},
	{copying, 3, masked, never, (*round).startCopy}, // a node that has lost the original takes the copy for a move
	{joining, 2, membership, asFirst, (*round).join},
	{removing, 2, membership, asFirst, (*round).remove},
	{"replica moves", 1, membership, asFirst, (*round).move},
	{"replica count changes", 1, membership, asFirst, (*round).changeReplicas},
	{"wiped node", 1, membership, asFirst, (*round).wipe},
}

func pick[T any](rng *rand.Rand, from []T) T { return from[rng.IntN(len(from))] }

func (r *round) cutAllPower(*node) func() {
	for _, n := range r.members() {
		n.process.Signal(r.t, syscall.SIGSTOP) // so that they stop at nearly the same moment
	}
	for _, n := range r.members() {
		n.kill()
		n.disk.cutPower(r.t)
	}
	return func() {
		for _, n := range r.members() {
			n.start()
		}
	}
}

// partitionMinority cuts a node off from the other nodes, and in half of the cases from the clients too.
func (r *round) partitionMinority(n *node) func() {
	r.split(n)
	if r.rng.IntN(2) == 0 {
		r.note("also from the clients")
		n.filter("ip saddr " + r.gateway + " drop")
	}
	return r.reconnect
}

// skewClock sets a leader's clock ahead or back. Delays may be early by as much.
func (r *round) skewClock(n *node) func() {
	offset := pick(r.rng, []time.Duration{300 * time.Millisecond, 2 * time.Second, time.Minute, 2 * time.Hour}) * time.Duration(1-2*r.rng.IntN(2))
	r.note("by %v", offset)
	r.offerLeaderships(n)
	from := r.now()
	n.clock.set(offset)
	return func() {
		n.clock.set(0)
		r.locked(func() { r.skews = append(r.skews, skew{model.Period{From: from, Until: r.now()}, offset}) })
	}
}

// offerLeaderships asks a node to lead partitions with delays, leases, a TTL and retention.
func (r *round) offerLeaderships(n *node) {
	for _, t := range []topic{later, jobs, events} {
		_ = r.transfer(t.name, r.rng.Uint32N(uint32(t.partitions)), n) // the node may have no replica, or refuse because of its clock
	}
}

// setClockDaysOff sets a node's clock ahead or back by more than the lifetime of the load's messages. The checks make
// no allowance for that.
func (r *round) setClockDaysOff(n *node) {
	days := pick(r.rng, []time.Duration{2, 8, 400}) * time.Duration(1-2*r.rng.IntN(2))
	r.note("by %d days", days)
	n.clock.set(days * 24 * time.Hour)
}

func (r *round) jumpClock(n *node) func() {
	r.offerLeaderships(n)
	r.setClockDaysOff(n)
	return func() { n.clock.set(0) }
}

// startWithWrongClock restarts a node with a wrong clock, which is later corrected by a jump or during another restart.
func (r *round) startWithWrongClock(n *node) func() {
	n.kill()
	r.setClockDaysOff(n)
	n.start()
	n.awaitOK("/readyz")
	r.offerLeaderships(n)
	if r.rng.IntN(2) == 0 {
		return func() { n.clock.set(0) }
	}
	return func() {
		n.kill()
		n.clock.set(0)
		n.start()
	}
}

// fillDisk fills a node's disk. In a third of the cases the node has to start on it.
func (r *round) fillDisk(n *node) func() {
	if r.rng.IntN(3) > 0 {
		return n.disk.fill(r.t)
	}
	r.note("with a restart")
	n.kill()
	free := n.disk.fill(r.t)
	n.start()
	n.awaitOK("/readyz")
	return free
}

// fillAllDisks fills the disks one after the other, so that leaders can be left with uncommitted messages. Before it
// frees them, it reads what was acknowledged.
func (r *round) fillAllDisks(*node) func() {
	var frees []func()
	for _, n := range r.members() {
		frees = append(frees, n.disk.fill(r.t))
	}
	return func() {
		began, read := r.now(), make([][]string, events.partitions)
		for partition := range read {
			await(r.t, "a read from full disks", func() (err error) {
				read[partition], err = r.read(events.name, uint32(partition))
				return err
			})
		}
		var found model.Verdict
		r.locked(func() { found = r.streams[events].CheckReadable(r.logOf(events, read), began) })
		r.report("full disks", found, nil)
		for _, free := range frees {
			free()
		}
	}
}
