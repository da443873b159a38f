package model

import (
	"maps"
	"slices"
	"time"
)

// A queue's settings and jobs are its own.

// Redeclaration is a program that starts and declares a queue, with the revision in force and nothing new.
type Redeclaration struct {
	Queue         *EverydayQueue
	By            string
	Before, After string // the queue's settings and filter
}

// Check states own/settings: such a declaration changes nothing.
func (r Redeclaration) Check() (v Verdict) {
	v.Require(r.Before == r.After, "own/settings", "the start of %s has changed %v from %s to %s", r.By, r.Queue, r.Before, r.After)
	return v
}

// checkAttempts states own/attempts: a job fails at most as often as its queue allows, whatever its publisher wants. A
// redrive and a rewind give it new attempts.
func (q *EverydayQueue) checkAttempts(v *Verdict) {
	if q.MaxAttempts == 0 {
		return
	}
	failures := map[Address]int{}
	for _, run := range q.Runs {
		if run.Result != RunFailed {
			continue
		}
		failures[run.Address]++
		lives := 1 + q.rewindsBy(run.From)
		v.Require(failures[run.Address] <= lives*q.MaxAttempts, "own/attempts",
			"%v has run %v %d times by %v, with max_attempts=%d", q, run.Job, failures[run.Address], run.Until, q.MaxAttempts)
	}
}

// rateWindow is the time over which the rate of a key is measured.
const rateWindow = 3 * time.Second

// checkKeyRate states own/rate: a tenant's jobs keep to the queue's key_rate, wherever they come from.
func (h *Everyday) checkKeyRate(v *Verdict, q *EverydayQueue) {
	if q.KeyRate == 0 {
		return
	}
	byTenant := map[string][]*EverydayRun{}
	for _, run := range q.Runs {
		if run.Job.Tenant != "" {
			byTenant[run.Job.Tenant] = append(byTenant[run.Job.Tenant], run)
		}
	}
	// A burst adds a second's worth, and so may the varying time from a lease to its handler.
	tooMany := q.KeyRate*int((rateWindow+2*time.Second)/time.Second) + 2
	for _, tenant := range slices.Sorted(maps.Keys(byTenant)) {
		runs := byTenant[tenant]
		for i := 0; i+tooMany <= len(runs); i++ {
			p := Period{runs[i].From, runs[i+tooMany-1].From}
			if h.isDisrupted(p) {
				continue
			}
			took := p.Until - p.From
			v.Require(took > rateWindow, "own/rate",
				"%v starts %d jobs of %s in the %v from %v, with key_rate=%d/s", q, tooMany, tenant, took, p.From, q.KeyRate)
		}
	}
}
