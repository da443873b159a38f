package model

// Finished or cancelled work does not run again, and a key has one handler at a time.

// checkRepeats states once/finished: a job succeeds once, and once more for each rewind.
func (h *Everyday) checkRepeats(v *Verdict, q *EverydayQueue) {
	successes := map[*EverydayJob]int{}
	for _, run := range q.Runs {
		if run.Result != RunSucceeded || h.isDisrupted(run.Period) { // its ack may be lost
			continue
		}
		successes[run.Job]++
		rewinds := q.rewindsBy(run.From)
		v.Require(successes[run.Job] <= 1+rewinds, "once/finished",
			"%v has finished %v %d times by %v, with %d rewinds", q, run.Job, successes[run.Job], run.Until, rewinds)
	}
}

// checkCancellations states two rules:
//
//   - once/cancelled: a cancelled job never starts.
//   - own/cancel: a job can be cancelled in its queue, even if other queues or groups read the topic.
func (q *EverydayQueue) checkCancellations(v *Verdict) {
	for _, c := range q.Cancellations {
		v.Require(c.Objection == "", "own/cancel", "%v cannot cancel %v: %s", q, c.Job, c.Objection)
		for _, run := range q.Runs {
			startsLater := c.Confirmed && run.Job == c.Job && run.From > c.End+settlingTime
			v.Require(!startsLater, "once/cancelled", "%v starts %v at %v, although it was cancelled at %v", q, c.Job, run.From, c.End)
		}
	}
}

// checkOwnEvents states once/event: a handler does not answer its own events. No filter of these queues names them.
func (q *EverydayQueue) checkOwnEvents(v *Verdict) {
	for _, run := range q.Runs {
		v.Require(!run.Job.IsEvent || run.Job.From != q, "once/event", "%v runs %v, which is its own answer to %v", q, run.Job, run.Job.Parent)
	}
}

// checkExclusiveKeys states key/exclusive: an ordered queue starts a job only when its key's other handlers have been
// told to stop.
func (h *Everyday) checkExclusiveKeys(v *Verdict, q *EverydayQueue) {
	if !q.Ordered {
		return
	}
	previous := map[string]*EverydayRun{}
	for _, run := range q.Runs {
		if before := previous[run.Key]; before != nil && run.Key != "" && !h.isDisrupted(Period{before.From, run.From}) {
			v.Require(before.Until <= run.From+settlingTime, "key/exclusive",
				"%v starts %v at %v, while %v of the key %s runs until %v", q, run.Job, run.From, before.Job, run.Key, before.Until)
		}
		previous[run.Key] = run
	}
}

// checkNewestWins states key/newest: in a queue with latest, no job starts after a newer one of its key has succeeded.
// A rewind makes the queue begin again.
func (q *EverydayQueue) checkNewestWins(v *Verdict) {
	if !q.Latest {
		return
	}
	newest := map[string]*EverydayRun{}
	for _, run := range q.Runs {
		if !run.Job.isInOrder() {
			continue
		}
		newer := newest[run.Key]
		if newer != nil && newer.Job.Number > run.Job.Number {
			v.Require(run.From <= newer.Until || q.rewindsBy(run.From) > 0, "key/newest",
				"%v starts %v at %v, after the newer %v of the key %s has succeeded", q, run.Job, run.From, newer.Job, run.Key)
		} else if run.Result == RunSucceeded {
			newest[run.Key] = run
		}
	}
}

// checkOrder states key/order: a group gets the messages of a key in order.
func (r *EverydayReader) checkOrder(v *Verdict) {
	if !r.IsGroup {
		return
	}
	got := map[*EverydayJob]bool{}
	newest := map[string]*EverydayJob{}
	for _, j := range r.Got {
		if got[j] || !j.isInOrder() {
			continue
		}
		got[j] = true
		if newer := newest[j.Tenant]; newer != nil && newer.Number > j.Number {
			v.Require(false, "key/order", "%s gets %v at %v after the newer %v at %v of the key %s", r.Name, j, j.Address, newer, newer.Address, j.Tenant)
			continue
		}
		newest[j.Tenant] = j
	}
}
