package lease

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// surveyWidth is how many partitions a receive asks for their status before it chooses one, unless the cache has their
// status. For the others it relies on what they reported to earlier receives.
const surveyWidth = 8

// trustingWait is the wait from which a receive believes the cache that a partition is empty. A status may still be on
// its way, and a receive with a shorter wait would miss a message that was published before it began. It is below
// the 250 ms for which a busy TypeScript worker asks, because a little of that has passed when its receive begins.
const trustingWait = 200 * time.Millisecond

// picker decides which partition a receive asks next, and for how many messages.
//
// Asking every partition at once would lease more messages than the worker wants, and hide them from other workers. So
// the picker learns from statuses which partitions have messages, and asks one at a time for what is still missing.
//
// It is a state machine without I/O, locks or a clock, in the files picker*.go. Its driver calls next, carries out the
// step, and passes on what the brokers send (picker_events.go). The usual path is:
//
//	surveying ─▶ starting ─▶ choosing ─▶ subscribing ─▶ asking ─▶ choosing ─▶ …
//
// The first steps, up to one with the action stop, are the survey. Each further run of steps is a search, which leases
// what is ready. If a search finds nothing, the driver waits for a new status and calls next again.
//
// The pickers of a queue share a scheduler. The driver lets only one of them at a time run the functions that use it:
// newPicker, start, next, reported, abort and end.
type picker struct {
	in         *Request
	partitions []partition
	shared     *scheduler
	cache      cacheLookup

	// What it knows of the queue.
	strict         bool          // a lane is served only while all higher ones are empty
	fair           bool          // partitions are served in proportion to their keys
	severalLeaders bool          // so that one can be slow while another is not
	baseline       time.Duration // see leaderTimes.classify
	receives       int           // in progress in this process, including this one

	// What the receive has got.
	taken      int  // messages in the response
	closed     bool // the response takes no more
	failed     bool // a partition has failed
	leaderLost bool // the first failure was one that a new leader may cure

	// What it is doing.
	state      pickerState
	turn       turn      // the current one, or the last
	probeBegan time.Time // zero outside a probe
	owed       int       // answers that were outstanding when step.until was set; see awaitsStatuses
	step       step      // collects the result of next
}

// cacheLookup returns the lanes of a partition that have messages, if the status cache knows them.
type cacheLookup func(partition int) (ready laneSet, ok bool)

// pickerState says what a picker is waiting for, and so what it does when that has happened.
type pickerState uint8

const (
	surveying   pickerState = iota // waits for the statuses on which the first choice is based
	starting                       // begins the first search, with a probe if one is due
	choosing                       // picks the next turn
	gathering                      // waits for more statuses before it picks one
	subscribing                    // waits for the subscription to the turn's partition
	asking                         // waits for the answer to the turn's request
	pausing                        // has met a suspect too soon after the previous one
	askingAlone                    // waits for a single message on its last attempt
	probing                        // waits for the statuses of the slow partitions
	askingSlow                     // waits for the answers of several slow partitions
)

// step is what a picker wants from its driver, in the order of the fields. Its slices are valid until the next event.
type step struct {
	deactivate bool // let a parked receive take over, because this one is busy with slow leaders; see waitList
	requests   []creditRequest
	subscribe  []*partition
	action     action
	until      time.Time // for awaitBroker and pause; zero = no limit
}

// creditRequest asks a partition for n messages, or only for a status if n is 0.
type creditRequest struct {
	partition, n int
	flags        uint32
}

// action is the last part of a step.
type action uint8

const (
	proceed     action = iota // the step is not complete; next never returns this
	awaitBroker               // wait for an event
	awaitLeader               // only slow or missing leaders are left: wait for an event, or for a change in the cache
	pause                     // let the time pass, and pass on no events
	stop                      // the survey or search is over
	retry                     // the search lost a suspect to another receive: search again without waiting for a status
)

// newPicker returns a picker for partitions of which the number, the leader and the reachability are set.
func newPicker(in *Request, partitions []partition, shared *scheduler, cache cacheLookup) picker {
	p := picker{in: in, partitions: partitions, shared: shared, cache: cache, baseline: shared.leaders.classify(partitions)}
	p.severalLeaders = p.any(func(part *partition) bool { return part.leader != partitions[0].leader })
	return p
}

// start begins the survey. useCache is false if the cache must be ignored. fair is the queue's setting according to the cache.
func (p *picker) start(useCache, fair bool) {
	s, total := p.shared, len(p.partitions)
	first, width := 0, total
	hasHints := len(s.hints) == total // otherwise the topic is new to this process, or has grown
	if hasHints {
		first, width = s.nextSurvey, min(surveyWidth, total)
		s.nextSurvey = (first + width) % total
	}
	for i := range p.partitions {
		part := &p.partitions[i]
		if !p.responsive(part) {
			continue
		}
		if hasHints {
			part.lanes = s.hints[i]
		}
		if _, inCache := p.cache(i); useCache && inCache {
			part.cached, p.fair = true, fair
		} else if surveyed := (i-first+total)%total < width; surveyed {
			p.subscribe(part)
		}
	}
}

// next returns what the driver has to do now. receives is how many receives of the queue are in progress.
func (p *picker) next(now time.Time, receives int) step {
	p.receives = receives
	for p.step.action == proceed {
		if p.waits(now) {
			p.step.action = awaitBroker
		} else {
			p.owed, p.step.until = 0, time.Time{}
			p.advance(now)
		}
	}
	result := p.step
	p.step = step{requests: result.requests[:0], subscribe: result.subscribe[:0], until: result.until}
	return result
}

// waits reports whether the current state still waits for a broker.
func (p *picker) waits(now time.Time) bool {
	if p.missing() == 0 {
		return false
	}
	switch p.state {
	case surveying, gathering, subscribing:
		return p.awaitsStatuses(now, p.responsive, p.baseline+silentMargin)
	case probing: // a failure suggests that the slow leader is gone
		return !p.failed && p.awaitsStatuses(now, isSlow, p.baseline+probePatience)
	case asking, askingAlone, askingSlow:
		return p.any(func(part *partition) bool { return part.asking })
	}
	return false
}

// advance leaves a state whose wait is over. The next state is choosing, unless the function that it calls sets another.
func (p *picker) advance(now time.Time) {
	finished := p.state
	p.state = choosing
	switch finished {
	case surveying:
		p.state, p.step.action = starting, stop
	case starting:
		p.probeIfDue(now)
	case choosing, gathering:
		p.choose(now)
	case subscribing:
		p.confirmTurn(now)
	case asking:
		p.checkAnswer(now)
	case pausing:
		p.askAlone(now, true)
	case askingAlone:
		p.endTurn(now)
	case probing:
		p.shared.leaders.classify(p.partitions) // a leader that has recovered takes its ordinary turns
		p.beginSlowTurn(now)
	case askingSlow:
		if p.taken > 0 && p.any(metLastAttempt) { // as in checkAnswer
			p.close()
		}
	}
}

// choose begins the next turn among the responsive partitions.
func (p *picker) choose(now time.Time) {
	p.endProbe(now)
	if p.missing() == 0 {
		p.step.action = stop
		return
	}
	p.readCache(!p.strict)
	if p.strict && p.gather(p.responsive) { // an outdated status could hide a message of a higher lane
		return
	}
	p.turn = p.pickTurn(false, now)
	switch part := p.turn.partition; {
	case part == nil:
		p.step.action = p.lookFurther(now)
	case part.phase == unsubscribed:
		p.subscribe(part)
		p.state = subscribing
	default:
		p.beginTurn(now)
	}
}

// lookFurther tries the remaining sources, the cheapest first, when no responsive partition is known to have messages.
func (p *picker) lookFurther(now time.Time) action {
	if p.in.Wait < trustingWait && !p.in.SkipSlowLeaders {
		p.readCache(false) // the cache may not have heard of the newest messages yet
	}
	if p.gather(func(part *partition) bool { return p.responsive(part) && !part.cached }) {
		return proceed
	}
	if p.taken > 0 { // a receive that has messages does not wait for slow or missing leaders
		return stop
	}
	if p.register() {
		return proceed
	}
	if p.in.SkipSlowLeaders && p.any(p.responsive) {
		return stop
	}
	if p.beginSlowTurn(now) {
		return proceed
	}
	unheard := func(part *partition) bool {
		noStatus := part.statusDue || part.phase == unsubscribed && !part.cached
		return noStatus && (part.reachable || !p.in.SkipSlowLeaders)
	}
	if p.leaderLost || !p.any(unheard) { // it takes a new fetcher to find a new leader
		return stop
	}
	p.subscribeAll(unheard)
	return awaitLeader
}

// register subscribes to one partition if the cache has made every subscription unnecessary, and reports whether it did.
// The broker then lists the worker, checks its rights, and tells it if the queue is deleted.
func (p *picker) register() bool {
	first := slices.IndexFunc(p.partitions, func(part partition) bool { return part.cached && part.phase == unsubscribed })
	needed := first >= 0 && !p.any(isSubscribed)
	return needed && p.gather(func(part *partition) bool { return part.number == first })
}

// gather subscribes to the partitions that match, and reports whether there are statuses to wait for.
func (p *picker) gather(match func(*partition) bool) bool {
	p.subscribeAll(match)
	if p.any(func(part *partition) bool { return part.statusDue && p.responsive(part) }) {
		p.state = gathering
	}
	return p.state == gathering
}

// confirmTurn begins a turn that was based on a hint or on the cache, unless the partition has turned out to be empty.
func (p *picker) confirmTurn(now time.Time) {
	p.readCache(true)
	if p.turn.partition.mayHave(p.turn.lane) {
		p.beginTurn(now)
	}
}

// beginTurn requests the turn's messages. With CreditPrefetch the partition stops before a message on its last attempt.
func (p *picker) beginTurn(now time.Time) {
	p.state, p.turn.takenBefore = asking, p.taken
	p.ask(p.turn.partition, min(p.turn.n, p.missing()), p.turn.flags|protocol.CreditPrefetch, now)
}

// checkAnswer ends the turn, unless the partition has stopped at a last attempt that can have the response to itself.
func (p *picker) checkAnswer(now time.Time) {
	switch {
	case !metLastAttempt(p.turn.partition):
		p.endTurn(now)
	case p.taken == 0:
		p.askAlone(now, false)
	default: // a message near its limit ends the response, whether it is in it or not
		p.close()
		if p.taken == p.turn.takenBefore {
			p.returnTurn()
		}
		p.endTurn(now)
	}
}

// askAlone requests a message on its last attempt.
//
// Suspects that were lost with one worker come back together, and the one that killed it could kill the next worker
// while that runs the others. So the receives of a queue take at most one suspect in each jobwire.SuspectGap. A receive
// pauses for that once, and gives up its turn if another one was quicker.
func (p *picker) askAlone(now time.Time, hasPaused bool) {
	switch part := p.turn.partition; {
	case part.answer&protocol.PoolSuspect == 0:
		p.state = askingAlone
		p.ask(part, 1, p.turn.flags, now)
	case !now.Before(p.shared.nextSuspect):
		p.state, p.shared.nextSuspect = askingAlone, now.Add(jobwire.SuspectGap)
		p.ask(part, 1, p.turn.flags|protocol.CreditSuspect, now)
	case !hasPaused:
		p.state, p.step.action, p.step.until = pausing, pause, p.shared.nextSuspect
	default:
		p.chargeTurn()
		if p.probeBegan.IsZero() { // after a probe, the search has yet to try the responsive partitions
			p.step.action = retry
		}
	}
}

// endTurn counts the turn. That of a slow partition is followed by requests to the other slow ones.
func (p *picker) endTurn(now time.Time) {
	p.chargeTurn()
	if p.turn.slow {
		p.askOtherSlow(now)
	}
}

// abort ends a search that the driver cannot continue.
func (p *picker) abort(now time.Time) {
	if p.state == asking || p.state == askingAlone {
		p.chargeTurn()
	}
	p.endProbe(now)
}

// end leaves what the partitions have reported to later receives, and closes the response.
func (p *picker) end() {
	p.close()
	s := p.shared
	if n := len(p.partitions); len(s.hints) != n {
		s.hints, s.backlogs = make([]laneSet, n), make([]laneSet, n)
	}
	for i := range p.partitions {
		part := &p.partitions[i]
		if (part.phase != unsubscribed || part.cached) && !part.statusDue {
			s.hints[i] = part.lanes
		}
		if part.hasStatus {
			s.backlogs[i] = part.backlogs
		}
	}
}

// missing is how many more messages the response takes. Once it is 0 it stays 0, because the picker then stops waiting
// for answers, and a second request to a partition that has not answered would end the connection.
func (p *picker) missing() int {
	if p.closed {
		return 0
	}
	return p.in.Max - p.taken
}
