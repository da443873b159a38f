package model

import (
	"slices"
	"strings"
	"time"
)

// FlowEnding is what the handler of a job in a flow does in the end.
type FlowEnding uint8

// The endings.
const (
	Returns      FlowEnding = iota // it acks with a result
	Continues                      // it returns a successor
	ReturnsBatch                   // it returns parts and a callback
	Rejects                        // it makes the job a dead letter
	Fails                          // every attempt fails
)

// FlowJob is a job that a flow has if it gets that far.
type FlowJob struct {
	Name        string
	Ending      FlowEnding
	Next        *FlowJob   // its successor or callback
	Also        *FlowJob   // with Continues, a successor that the handle does not follow; may be nil
	Parts       []*FlowJob // with ReturnsBatch
	MaxAttempts int        // its own limit; 0 = the queue's
	MayExpire   bool
	Key         string // its own, or one that it may get from the job that returns it
	Callback    bool
	Member      bool // a batch waits for it, or it is a callback

	Runs    []*FlowRun
	Cancels []Call // requests that cancel this job, and so what it leads to

	Redriven     []uint64 // the offsets of its letters, once for each redrive that may have published one
	Refusal      string   // why the broker refused its ending for good
	Letter       string   // the reason of a dead letter that no bug explains
	Read         bool     // a reader or another queue has got it
	LeftItsQueue bool     // another queue of its parent's topic has got it
	ReadAsEvent  bool     // a reader has got it as a step of its parent's topic, or as a redriven copy

	MayBeOutdated bool // the broker has rejected its redriven copy, because its key may have had a newer job
	KeyMoved      bool // with MayBeOutdated: added partitions may have moved that key
}

// FlowRun is one run of a handler.
type FlowRun struct {
	Number   int
	Creator  int // the run that returned the job; 0 for the first job of a flow
	Place    string
	Copy     int // how often the job had been redriven
	Attempt  int
	Stored   time.Duration // when the job was appended, or became due
	Start    time.Duration
	Progress []string

	Parts     []FlowStatus // what a callback has read
	PartsRead bool

	HitBug bool   // it made the job a dead letter, for a redrive to return
	Ending *Call  // nil = it did not try to end the job as planned
	Result string // a digest
}

// FlowStatus is an answer about a job, or about the job to which that has led.
type FlowStatus struct {
	Call
	State    State
	Attempts int
	Result   string // a digest
	Progress string

	OfPart      bool // a running callback sees dead until the whole chain of a copy has ended
	ResultLost  bool
	KilledByBug bool
	Filtered    bool
}

// Flow is a first job and what was asked about it.
type Flow struct {
	First     *FlowJob
	Publish   Call   // of the first job; refused if its transaction was aborted
	Partition uint32 // if that was confirmed
	Statuses  []FlowStatus
	Final     *FlowStatus // after the drain; nil if it has no handle
	Stopped   []Call      // cancellations of the first job that answered cancelled
}

// FlowSettings say what the topics and queues may have been set to at any time of the run.
type FlowSettings struct {
	MaxAttempts []int // 0 = no limit
	Purges      []Call

	Latest      bool // and the jobs share a type
	AnyLatest   bool // whatever the types of the jobs
	TTL         bool
	DeadExpired bool
	Compacted   bool
	Forgets     bool // jobs that have ended may be removed
	RemovesJobs bool // so may those that have not
	Retain      bool // all queues had it all the time, and nothing overrode it
	NoGaps      bool // a queue may have been ordered and without a limit, and so ignored the jobs' own limits
	Volatile    bool // an outage may lose what was confirmed
}

// Flows is the history of the flows of a run.
type Flows struct {
	FlowSettings
	Flows      []*Flow
	Redrives   []Call
	Conditions Conditions

	Filters Filters // of the queue in which flows start; each wants their first jobs
	Others  []*OtherEvent
}

func (h *Flows) mayHaveLostData() bool { return h.Volatile && len(h.Conditions.Outages) > 0 }

// StateWaiting is the state of a flow whose next job is not stored yet.
const StateWaiting State = "waiting"

// StateUnknown is the answer that the broker does not have a job.
const StateUnknown State = "unknown job"

func (s FlowStatus) ended() bool {
	return slices.Contains([]State{StateAcked, StateDead, StateExpired, StateCancelled, StateUnknown, StateSettled}, s.State)
}

// flowCheck judges one flow.
type flowCheck struct {
	*Flows
	*Verdict
	flow *Flow

	unreachable bool // a cancellation may not find the job
}

// Check applies the rules of docs/applications/flows.md, after all work has ended.
func (h *Flows) Check() (v Verdict) {
	for _, e := range h.Others {
		h.checkOtherEvent(&v, e)
	}
	for _, f := range h.Flows {
		c := flowCheck{Flows: h, Verdict: &v, flow: f}
		c.checkAborted()
		if h.mayHaveLostData() || f.Publish.MayRepeat || f.First.leadsTo((*FlowJob).mayBeRedrivenTwice) {
			continue
		}
		if f.Publish.Outcome == Done {
			c.checkRuns(f.First, nil)
		}
		c.checkJob(f.First, nil)
		for _, s := range f.Statuses {
			c.checkHandle(s)
		}
		if f.Final != nil {
			v.Require(f.Final.ended(), "flow/never", "flow %s is still %s after all work has ended", f.First.Name, f.Final.State)
		}
	}
	return v
}

// checkJob judges a job and those that it leads to. cancels are the requests that cancel an earlier job.
func (c flowCheck) checkJob(j *FlowJob, cancels []Call) {
	cancels = slices.Concat(cancels, j.Cancels)
	c.checkExpectations(j, cancels)
	confirmed := 0
	for _, r := range j.Runs {
		first := j.Runs[slices.IndexFunc(j.Runs, func(other *FlowRun) bool { return other.Copy == r.Copy })]
		storedAgain := j.Callback && c.flow.wasRedriven() // behind the copies of its parts
		c.Require((r.Place == first.Place || storedAgain) && r.Creator == first.Creator, "flow/once", "job %s was stored at %s by run %d, and at %s by run %d",
			j.Name, first.Place, first.Creator, r.Place, r.Creator)
		limits := c.attemptLimits(j)
		c.Require(slices.Contains(limits, 0) || r.Attempt <= slices.Max(limits), "flow/attempts", "job %s had attempt %d of %v", j.Name, r.Attempt, limits)
		c.checkStart(j, r)
		if r.Ending == nil || r.Ending.Outcome != Done {
			continue
		}
		if j.Ending != Fails {
			confirmed++
		}
		for _, stop := range c.stops() {
			c.Require(!stop.DoneBefore(r.Ending.Start), "flow/cancel", "run %d settled job %s after its flow was cancelled", r.Number, j.Name)
		}
	}
	c.Require(confirmed <= 1, "flow/once", "%d runs have ended job %s", confirmed, j.Name)
	if j.Next == nil {
		return
	}
	c.checkAlso(j, cancels)
	for _, child := range slices.Concat(j.Parts, []*FlowJob{j.Next}) {
		c.checkCreation(j, child, cancels)
		c.checkJob(child, cancels)
	}
	for i := 0; j.Ending == ReturnsBatch && i < len(j.Next.Runs); i++ {
		c.checkCallback(j, j.Next.Runs[i], cancels)
	}
}

// checkCreation requires that a job is stored if and only if the ack of its parent took effect.
func (c flowCheck) checkCreation(parent, child *FlowJob, cancels []Call) {
	winner := parent.confirmedRun(Never)
	for _, r := range child.Runs {
		mayHaveCreated := func(p *FlowRun) bool {
			return p.Number == r.Creator && p.Ending != nil && p.Ending.PossibleBy(r.Start) && (winner == nil || winner == p)
		}
		c.Require(slices.ContainsFunc(parent.Runs, mayHaveCreated), "flow/once", "job %s is from run %d, which did not end %s", child.Name, r.Creator, parent.Name)
	}
	if winner != nil {
		c.checkRuns(child, cancels)
	}
}

// checkCallback requires that all parts had ended when a callback started, and that it saw how.
func (c flowCheck) checkCallback(parent *FlowJob, r *FlowRun, cancels []Call) {
	for _, part := range parent.Parts {
		c.Require(c.mayHaveEnded(part, cancels, r.Start), "flow/early", "callback %s started before part %s had ended", parent.Next.Name, part.Name)
	}
	if !r.PartsRead {
		return
	}
	c.Require(len(r.Parts) == len(parent.Parts), "flow/parts", "callback %s saw %d of %d parts", parent.Next.Name, len(r.Parts), len(parent.Parts))
	for i, s := range r.Parts[:min(len(r.Parts), len(parent.Parts))] {
		c.Require(s.ended(), "flow/early", "callback %s saw part %s as %s", parent.Next.Name, parent.Parts[i].Name, s.State)
		if !s.mayBeRemoved() || !c.RemovesJobs {
			c.checkStatus(parent.Parts[i], cancels, s, "flow/parts")
		}
	}
}

// mayHaveEnded reports whether the chain that begins with j can have ended by t.
func (c flowCheck) mayHaveEnded(j *FlowJob, cancels []Call, t time.Duration) bool {
	for ; ; j = j.Next {
		cancels = slices.Concat(cancels, j.Cancels)
		if c.mayHaveEndedUnrun(j, cancels, t) || j.mayHaveDied(t) || c.mayBeReplaced(j) {
			return true
		}
		if !c.mayHaveSettled(j, t) || j.Next == nil {
			return c.mayHaveSettled(j, t)
		}
	}
}

// checkStatus requires that an answer is true of some job in the chain that begins with first.
func (c flowCheck) checkStatus(first *FlowJob, cancels []Call, s FlowStatus, rule Rule) {
	for j := first; j != nil; j = j.Next {
		cancels = slices.Concat(cancels, j.Cancels)
		if c.fits(j, cancels, s) {
			return
		}
		if !c.mayHaveSettled(j, s.End) {
			break
		}
	}
	c.Require(false, rule, "at %v, the chain of %s cannot have been %s after %d attempts, with the result %q and the progress %q",
		s.End, first.Name, s.State, s.Attempts, s.Result, s.Progress)
}

// fits reports whether a job can have had a status, and have been the current one of its chain.
func (c flowCheck) fits(j *FlowJob, cancels []Call, s FlowStatus) bool {
	winner := j.confirmedRun(Never)
	if c.mayBeReplaced(j) && winner == nil { // the answer may be about any other flow
		return true
	}
	switch s.State {
	case StateAcked:
		return j.Ending == Returns && slices.ContainsFunc(j.Runs, func(r *FlowRun) bool {
			resultFits := r.Result == s.Result || s.ResultLost && c.Forgets
			return r.Ending != nil && r.Ending.PossibleBy(s.End) && resultFits && (winner == nil || winner == r)
		})
	case StateDead:
		rejected := j.Ending == Rejects && c.mayHaveSettled(j, s.End)
		exhausted := slices.ContainsFunc(c.attemptLimits(j), func(limit int) bool { return limit > 0 && s.Attempts >= limit })
		expired := c.DeadExpired && c.mayExpire(j, s.End)
		repaired := j != c.flow.First && j.confirmedRun(s.Start) != nil && !s.OfPart
		return rejected || j.mayHaveDied(s.End) && !repaired || winner == nil && (exhausted || expired)
	case StateCancelled:
		batchWasOpen := j.Ending == ReturnsBatch && (len(j.Next.Runs) == 0 || c.flow.wasRedriven())
		// A purge cancels the batches whose parts it removes.
		mayBeCancelled := anyPossible(s.End, cancels) || anyPossible(s.End, c.Purges)
		return mayBeCancelled && (winner == nil || batchWasOpen || j.Ending == Rejects)
	case StateExpired:
		return winner == nil && c.mayExpire(j, s.End)
	case StateWaiting:
		return j.Next != nil && c.mayHaveSettled(j, s.End) && (j.Ending == Continues || !j.Next.startedBefore(s.Start) || c.flow.wasRedriven())
	case StateSettled, StateUnknown:
		return false
	}
	reported := func(r *FlowRun) bool { return r.Attempt == s.Attempts && slices.Contains(r.Progress, s.Progress) }
	namesLimit := strings.HasPrefix(s.Progress, limitReason)
	progressFits := s.Progress == "" || namesLimit || s.State == StateLeased && slices.ContainsFunc(j.Runs, reported)
	return j.confirmedRun(s.Start) == nil && progressFits
}

// confirmedRun returns the run that was told before t that it had ended the job, or nil.
func (j *FlowJob) confirmedRun(t time.Duration) *FlowRun {
	for _, r := range j.Runs {
		if j.Ending != Fails && r.Ending != nil && r.Ending.DoneBefore(t) {
			return r
		}
	}
	return nil
}

// mayHaveSettled reports whether a handler can have ended the job by t.
func (c flowCheck) mayHaveSettled(j *FlowJob, t time.Duration) bool {
	lastAttempt := j.MaxAttempts
	for _, limit := range c.attemptLimits(j) {
		if limit != 0 {
			lastAttempt = min(lastAttempt, limit)
		}
	}
	return slices.ContainsFunc(j.Runs, func(r *FlowRun) bool {
		return r.Ending != nil && r.Ending.PossibleBy(t) && (j.Ending != Fails || r.Attempt >= lastAttempt)
	})
}

func (j *FlowJob) startedBefore(t time.Duration) bool {
	return slices.ContainsFunc(j.Runs, func(r *FlowRun) bool { return r.Start < t })
}

func anyPossible(t time.Duration, lists ...[]Call) bool {
	return slices.ContainsFunc(slices.Concat(lists...), func(c Call) bool { return c.PossibleBy(t) })
}
