package model

import (
	"slices"
	"time"
)

// Original is what the clients of a system were told while it was backed up.
type Original struct {
	Jobs      []*OriginalJob   // by number
	Committed Register[uint64] // a group's offset in partition 0
}

// OriginalJob is a message of a topic with one queue. A worker acks it with a result in one transaction, or gives it up.
type OriginalJob struct {
	Publish Call
	Waits   bool // it is delayed beyond the end of the run
	Delayed bool
	Acks    []Call
	Deaths  []Call
	Stored  *Address // its place at the end of the run; nil = it has none, or a crash may have changed it

	// Transaction has the numbers of the jobs that a transactional producer published with it; nil = it is a plain job.
	// Publish is then the commit, and the job has no ID.
	Transaction []int
}

// Copy is what a restored backup holds.
type Copy struct {
	Name      string
	Round     Look // from the start of the command or round, until its result was stored
	OneTopic  bool // the results and dead letters were not restored
	Jobs      map[int]*CopiedJob
	Committed uint64
	End       uint64 // of partition 0
}

// CopiedJob is a job in a restored backup, after what was pending there has been completed.
type CopiedJob struct {
	Stored                       []Address
	Waiting                      int // as a delayed message
	Results, Letters, Deliveries int
	Repeated                     bool // another message with its ID was accepted
}

// Job returns the entry of a job, which it adds if necessary.
func (c *Copy) Job(number int) *CopiedJob {
	if c.Jobs[number] == nil {
		c.Jobs[number] = new(CopiedJob)
	}
	return c.Jobs[number]
}

// Check requires that a copy is the state of the original at one moment of its round.
func (o *Original) Check(c *Copy) (v Verdict) {
	for number, job := range o.Jobs {
		job.check(&v, c, number)
	}
	v.Require(len(c.Jobs) == len(o.Jobs), "backup/invented", "%s has jobs that were never published", c.Name)
	possible := o.Committed.Possible(c.Round)
	v.Require(slices.Contains(possible, c.Committed), "backup/offsets", "%s has the offset %d, not one of %v", c.Name, c.Committed, possible)
	v.Require(c.Committed <= c.End, "backup/offsets", "%s has the offset %d, after its end %d", c.Name, c.Committed, c.End)
	return v
}

func (j *OriginalJob) check(v *Verdict, c *Copy, number int) {
	got, began, ended := c.Job(number), c.Round.Since, c.Round.At
	require := func(holds bool, rule Rule, problem string) {
		v.Require(holds, rule, "%s of %v to %v: job %d %s: %+v", c.Name, began, ended, number, problem, *got)
	}
	copies := len(got.Stored) + got.Waiting
	require(copies > 0 || !j.Publish.DoneBefore(began), "backup/complete", "was confirmed, but is missing")
	require(copies == 0 || j.Publish.PossibleBy(ended), "backup/invented", "was refused or not yet published")
	require(copies <= 1, "backup/once", "is there more than once")
	require(copies == 0 || !got.Repeated || j.Transaction != nil, "backup/ids", "is there, but its ID is not remembered")
	for _, other := range j.Transaction {
		require(len(c.Job(other).Stored) == len(got.Stored), "backup/torn", "is there or missing without the rest of its transaction")
	}
	require(got.Waiting == 0 || j.Waits, "backup/delays", "is not released")
	require(len(got.Stored) == 0 || !j.Waits, "backup/delays", "is released early")
	// A delayed message that was released after the cut is released again, at another offset.
	moved := len(got.Stored) > 0 && j.Stored != nil && got.Stored[0] != *j.Stored
	require(!moved || j.Delayed, "backup/committed", "has another offset than in the original")

	settlements := slices.Concat(j.Acks, j.Deaths)
	require(got.Deliveries == 0 || !anyDoneBefore(settlements, began), "backup/complete", "was settled, but is delivered")
	require(got.Results == 0 || anyPossibleBy(j.Acks, ended), "backup/invented", "was not acked, but has a result")
	require(got.Letters == 0 || anyPossibleBy(j.Deaths, ended), "backup/invented", "was not given up, but has a dead letter")
	ends := got.Results + got.Letters + got.Deliveries
	settledElsewhere := c.OneTopic && ends == 0 && anyPossibleBy(settlements, ended)
	require(ends == len(got.Stored) || settledElsewhere, "backup/cut", "must have one result, dead letter or delivery if it is stored")
}

func anyDoneBefore(calls []Call, t time.Duration) bool {
	return slices.ContainsFunc(calls, func(c Call) bool { return c.DoneBefore(t) })
}

func anyPossibleBy(calls []Call, t time.Duration) bool {
	return slices.ContainsFunc(calls, func(c Call) bool { return c.PossibleBy(t) })
}
