package jobtrack

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A wait is one caller waiting for one job. The waits for the same partition of a queue form a group, which has up to
// two goroutines: lookUpDue looks up the waits that are marked as due, and watch marks them when the broker reports a
// change.

const (
	shortestPause = 2 * time.Millisecond
	longestPause  = 250 * time.Millisecond
	changesPause  = 500 * time.Millisecond // between the lookups for Job.Changes
)

// Wait returns a job's status when it has ended. With an error it returns the last status that it saw, which it tries
// to bring up to date if the deadline of ctx has passed.
func (t *Tracker) Wait(ctx context.Context, job Job) (Status, error) {
	if err := ctx.Err(); err != nil {
		return Status{}, err
	}
	job.Follow = jobwire.AllMoves
	var last Answer
	done := make(chan struct{})
	stop := t.Follow(job, func(a Answer) {
		last = a
		if a.Final() {
			close(done)
		}
	})
	select {
	case <-done:
	case <-ctx.Done():
	}
	stop()
	// The deadline has passed while the job was running, so look it up once more for a current status.
	if !last.Final() && last.Status.State != protocol.StateAny && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		brief, cancel := context.WithTimeout(context.WithoutCancel(ctx), longestPause)
		defer cancel()
		if status, err := t.Status(brief, job.At(last.Status)); err == nil {
			last.Status = status
		}
	}
	if last.Final() {
		return last.Status, last.Err
	}
	return last.Status, ctx.Err()
}

// Follow reports a job's first status and its final answer, which may be the same. Once it has found the job, it waits
// through outages. For a job that was superseded, redriven or continued, it waits for the newer one.
// report must not block or use the Tracker, and is not called after stop has returned.
func (t *Tracker) Follow(job Job, report func(Answer)) (stop func()) {
	if err := job.check(); err != nil {
		report(Answer{Err: err})
		return func() {}
	}
	job.Follow = jobwire.AllMoves
	w := &wait{job: job, report: report}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.add(w)
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		w.remove()
	}
}

// wait is one call of Follow. It and its group are guarded by Tracker.mu.
type wait struct {
	job    Job
	report func(Answer)
	last   Status // State is protocol.StateAny until the job is found
	group  *group // nil after it has ended
	timer  *time.Timer

	due     bool // it is in group.due
	current bool // no change has named the job since the lookup that gave last
}

// position is the number by which a change names a job. Jobs with only an ID have ticket 0.
type position struct {
	ticket bool
	number uint64
}

func (j Job) position() position {
	if j.Offset == protocol.NoStop {
		return position{true, j.Ticket}
	}
	return position{false, j.Offset}
}

// group is the waits for one Queue. It exists while one of its two goroutines runs.
type group struct {
	*Tracker
	queue   Queue
	waits   map[position]map[*wait]struct{}
	due     []*wait       // to be looked up
	newest  time.Time     // when a wait was last added
	changed chan struct{} // capacity 1: a wait was added, or none is left

	lookingUp bool // lookUpDue is running
	watching  bool // watch is running
	hasBatch  bool // one of its waits was for the parts of a batch
}

// add puts w into the group for its partition, creating that if necessary, and schedules its first lookup. The wait is
// registered before the lookup, so that no change after the lookup is missed. It also ends any pause of the group's
// watch. mu is held.
func (t *Tracker) add(w *wait) {
	g := t.groups[w.job.Queue]
	if g == nil {
		g = &group{Tracker: t, queue: w.job.Queue, waits: map[position]map[*wait]struct{}{}, changed: make(chan struct{}, 1)}
		if t.groups == nil {
			t.groups = map[Queue]*group{}
		}
		t.groups[g.queue] = g
	}
	at := w.job.position()
	if g.waits[at] == nil {
		g.waits[at] = map[*wait]struct{}{}
	}
	g.waits[at][w] = struct{}{}
	g.newest = t.now()
	w.group, w.due = g, false
	w.markDue()
	concurrent.Wake(g.changed)
}

// remove takes the wait out of its group, if it is in one. After the last wait, it wakes the group's goroutines so that
// they end.
func (w *wait) remove() {
	g, at := w.group, w.job.position()
	if g == nil {
		return
	}
	w.group = nil
	if w.timer != nil {
		w.timer.Stop()
	}
	delete(g.waits[at], w)
	if len(g.waits[at]) == 0 {
		delete(g.waits, at)
	}
	if len(g.waits) == 0 {
		g.due = nil
		concurrent.Wake(g.changed)
	}
	g.dropIfUnused()
}

// dropIfUnused forgets a group that has no waits and no running goroutine.
func (g *group) dropIfUnused() {
	if len(g.waits) == 0 && !g.lookingUp && !g.watching {
		delete(g.groups, g.queue)
	}
}

// end takes the wait out of its group, and reports its final answer: the last status, with err if it has failed.
func (w *wait) end(err error) {
	w.remove()
	w.report(Answer{Status: w.last, Err: err})
	w.last = Status{} // the caller may hold stop, and so the result, for minutes
}

// markDue has the wait's job looked up by a request that starts after this call, and starts the group's goroutine for
// that if it is not running. It does nothing if the wait has ended or is already due.
func (w *wait) markDue() {
	g := w.group
	if g == nil || w.due {
		return
	}
	w.due, w.current = true, false
	g.due = append(g.due, w)
	if !g.lookingUp {
		g.lookingUp = true
		go g.lookUpDue()
	}
}

// markDueAfter has w looked up again after d. It replaces an earlier such time.
func (t *Tracker) markDueAfter(w *wait, d time.Duration) {
	if w.timer != nil {
		w.timer.Reset(d)
		return
	}
	w.timer = time.AfterFunc(d, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		w.markDue()
	})
}

// lookUpDue is the group's goroutine for lookups. It looks up the jobs of the due waits, many in one request, and ends
// when none is due. mu is released during a request, so it skips the answers for waits that have left the group
// meanwhile.
func (g *group) lookUpDue() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for batch, jobs := g.takeDue(); len(batch) > 0; batch, jobs = g.takeDue() {
		g.mu.Unlock()
		answers := g.lookUp(context.Background(), g.queue, jobs, jobwire.AllMoves)
		g.mu.Lock()
		for i, w := range batch {
			if w.group == g {
				g.apply(w, answers[i])
			}
		}
	}
	g.lookingUp, g.due = false, nil
	g.dropIfUnused()
}

// takeDue returns as many of the waits that need a lookup as fit in one request. It skips those that have left the
// group since they were queued.
func (g *group) takeDue() (batch []*wait, jobs []jobwire.Selector) {
	for ; len(g.due) > 0 && len(batch) < jobwire.MaxLookups; g.due = g.due[1:] {
		w := g.due[0]
		// A user may have the right to look up only calls, and any other job would get the whole request denied.
		if len(batch) > 0 && w.job.isCall() != batch[0].job.isCall() {
			break
		}
		if w.group == g && w.due {
			w.due = false
			batch, jobs = append(batch, w), append(jobs, w.job.Selector)
		}
	}
	return batch, jobs
}

// apply acts on the answer of a lookup for w. The wait moves on if the job has continued elsewhere, ends if the answer
// is final, and tries again after an error that may pass. Otherwise it stays until the group's watch reports a change,
// or until the time that the answer names.
func (g *group) apply(w *wait, a Answer) {
	// found says that an earlier lookup has found the job.
	found, before := w.last.State != protocol.StateAny, w.last
	a.Status.Chained = a.Status.Chained || w.job.chained && a.Err == nil
	if next, moved := w.job.next(a); moved {
		w.remove()
		w.job = next
		g.add(w)
		return
	}
	if a.Err == nil {
		w.last = a.Status
	}
	switch {
	case a.elsewhereDown, a.Err != nil && (found || w.job.chained || w.job.isCall()) && g.mayPass(a.Err):
		// A wait outlasts an outage only once its job is known to exist, or if just another partition is down.
		g.markDueAfter(w, longestPause)
		return
	case a.Final():
		w.end(a.Err)
		return
	case !found, w.job.Changes && !sameProgress(&before, &a.Status):
		// The first status is always reported, and later ones only if the caller has asked for changes.
		w.report(a)
	}
	// A job that was named by an ID or a ticket is filed again under the position that the answer gives, by which
	// changes name it.
	if named := w.job.At(a.Status); named != w.job {
		w.remove()
		w.job = named
		g.add(w)
		return
	}
	// current says that no change was reported during the lookup, so the status is up to date.
	w.current = !w.due
	g.hasBatch = g.hasBatch || a.Status.State == protocol.StateWaiting
	// Look again when the job expires. A caller that follows changes needs a lookup at least every changesPause.
	again := time.Duration(a.Status.ExpiryMillis) * time.Millisecond
	if w.job.Changes && (again == 0 || again > changesPause) {
		again = changesPause
	}
	if again > 0 {
		g.markDueAfter(w, again)
	}
	if !g.watching {
		g.watching = true
		go g.watch()
	}
}

// sameProgress reports whether two statuses of a wait look the same to the waiting client.
func sameProgress(a, b *Status) bool {
	samePlace := a.Topic == b.Topic && a.Partition == b.Partition && a.Offset == b.Offset
	return samePlace && a.State == b.State && a.Attempts == b.Attempts && a.Progress == b.Progress
}
