package partition

import (
	"errors"
	"hash/maphash"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/storage"
)

// In a queue with latest, a redriven job must not run if its key has had a newer job since the original. The queue has
// forgotten the keys of ended jobs, so a search reads the log backward from the redriven job to its original, which it
// recognizes by key and value. The search runs with the backfills, without state.mu, and only those keys wait for it.
// A step is as old as its flow, so the search for a redriven step goes back to when that began.

const (
	// searchedTogether is how many redriven jobs share one pass over the log.
	searchedTogether = 16 << 10
	// The offsets that one step reads. Their number adapts, so that a step reads about backfillStepBytes.
	firstSearchWindow, largestSearchWindow = 16, 16 << 10
	// A window that has this many times the bytes of a step is abandoned, because its messages are far larger than the last ones.
	oversizedWindow = 4
)

// redriveSearch is one pass over the log.
//
// Ownership: the goroutine of RunBackfills.
type redriveSearch struct {
	first, end uint64 // the offsets that are still to be read
	window     uint64
	here       txn.Target
	reached    int64                    // when the first job of the last window was appended, ns since 1970
	aborted    func(offset uint64) bool // such a job replaces none

	unreached []uint64                  // the redriven jobs before end, ascending
	open      map[uint64][]*redrivenJob // by the hash of the key: those whose originals are still to be found
	decided   []*redrivenJob
}

// keyedJob is what a search keeps of a record that has a key.
type keyedJob struct {
	offset     uint64
	key, value uint64 // hashes; key includes the type, because a job replaces only those of its type
	published  uint64 // see publishedIndex
	origin     flow.Origin
}

// redrivenJob is a job for which a search runs.
type redrivenJob struct {
	keyedJob
	newest     keyedJob // of the jobs of its key that were read, the one that was published last; offset 0 = none
	newestStep keyedJob // the same among steps, which newest leaves out until the search ends
}

// meet takes the earlier jobs of r's key in descending order, and reports whether r.newest is decided.
func (r *redrivenJob) meet(job keyedJob) (decided bool) {
	sameValue := job.value == r.value
	switch {
	case r.origin.IsStep():
		decided = job.origin.NewerThan(r.origin)
		if decided && !sameValue {
			r.newest = job
		}
	case job.origin.IsStep():
		if !sameValue && (r.newestStep.offset == 0 || job.origin.NewerThan(r.newestStep.origin)) {
			r.newestStep = job
		}
	case sameValue: // the original
		decided = true
		if r.newest.published < job.published { // a delayed job replaces none that was published after it
			r.newest = keyedJob{}
		}
		if r.newest.offset == 0 && r.newestStep.origin.NewerThan(job.origin) {
			r.newest = r.newestStep
		}
	case job.published > r.newest.published:
		r.newest = job
	}
	return decided
}

func newRedriveSearch(first uint64, offsets []uint64, aborted func(uint64) bool) *redriveSearch {
	slices.Sort(offsets)
	return &redriveSearch{first: first, window: firstSearchWindow, reached: math.MaxInt64, aborted: aborted, unreached: offsets, open: make(map[uint64][]*redrivenJob)}
}

func (s *redriveSearch) done() bool { return len(s.open) == 0 && len(s.unreached) == 0 }

// step reads one window of about that many bytes. After an error it can be repeated.
func (s *redriveSearch) step(log *storage.Log, stepBytes int) error {
	if len(s.open) == 0 {
		s.end = s.unreached[len(s.unreached)-1] + 1
	}
	s.first = min(max(s.first, log.Start()), s.end)
	from := s.end - min(s.window, s.end-s.first)
	mostBytes := oversizedWindow * stepBytes
	if s.window == firstSearchWindow {
		mostBytes = math.MaxInt
	}
	jobs, bytes, err := s.readKeyedJobs(log, from, mostBytes)
	if err != nil {
		return err
	}
	if bytes > mostBytes {
		s.window, s.reached = firstSearchWindow, math.MaxInt64
		return nil
	}
	if bytes > stepBytes {
		s.window = max(s.window/2, firstSearchWindow)
	} else {
		s.window = min(s.window*2, largestSearchWindow)
	}
	for _, job := range slices.Backward(jobs) {
		s.giveUpFrom(job.offset + 1)
		s.visit(job)
	}
	s.giveUpFrom(from)
	s.end = from
	for key := range s.open {
		s.decide(key, func(r *redrivenJob) bool { return r.origin.IsStep() && s.reached < r.origin.At })
	}
	if from == s.first {
		s.finish()
	}
	return nil
}

// finish decides the jobs whose originals were not found. Such an original may be in another topic, so no job is
// known to be newer, and the redriven job runs.
func (s *redriveSearch) finish() {
	s.giveUpFrom(0)
	for _, open := range s.open {
		for _, r := range open {
			r.newest = keyedJob{}
			s.decided = append(s.decided, r)
		}
	}
	clear(s.open)
}

// giveUpFrom decides the unreached jobs from an offset on. They cannot be read, which their delivery reports.
func (s *redriveSearch) giveUpFrom(offset uint64) {
	i, _ := slices.BinarySearch(s.unreached, offset)
	for _, unreadable := range s.unreached[i:] {
		s.decided = append(s.decided, &redrivenJob{keyedJob: keyedJob{offset: unreadable}})
	}
	s.unreached = s.unreached[:i]
}

// visit takes the jobs in descending order.
func (s *redriveSearch) visit(job keyedJob) {
	if last := len(s.unreached) - 1; last >= 0 && s.unreached[last] == job.offset {
		s.unreached = s.unreached[:last]
		r := &redrivenJob{keyedJob: job}
		if job.published == 0 {
			s.open[job.key] = append(s.open[job.key], r)
		} else { // the queue took it for a redriven job because a read failed
			s.decided = append(s.decided, r)
		}
		return
	}
	if job.published == 0 || s.open[job.key] == nil { // a redriven job replaces nothing
		return
	}
	s.decide(job.key, func(r *redrivenJob) bool { return r.meet(job) })
}

// decide ends the search for those open jobs of a key for which isDecided is true.
func (s *redriveSearch) decide(key uint64, isDecided func(*redrivenJob) bool) {
	s.open[key] = slices.DeleteFunc(s.open[key], func(r *redrivenJob) bool {
		decided := isDecided(r)
		if decided {
			s.decided = append(s.decided, r)
		}
		return decided
	})
	if len(s.open[key]) == 0 {
		delete(s.open, key)
	}
}

// readKeyedJobs returns the jobs with a key in [from, s.end), and the bytes that it has read. It leaves out those that are
// removed, damaged or aborted, and stops when it has read more than mostBytes.
func (s *redriveSearch) readKeyedJobs(log *storage.Log, from uint64, mostBytes int) (jobs []keyedJob, bytes int, err error) {
	c := logread.Cursor{Reader: log.FrameReader()}
	defer c.Reader.Close()
	for offset := from; offset < s.end && c.Bytes <= mostBytes; offset++ {
		record := c.At(offset)
		if gap, compacted := errors.AsType[*storage.GapError](c.Err); compacted {
			offset = max(offset, gap.Next-1)
		}
		if logread.IsDiskFailure(c.Err) {
			return nil, 0, c.Err
		}
		if offset == from && c.Err == nil {
			s.reached = c.Appended
		}
		if record.Key != nil && !s.aborted(offset) {
			key := maphash.Comparable(keySeed, [2]uint64{maphash.Bytes(keySeed, record.Key), jobTypeOf(&record)})
			jobs = append(jobs, keyedJob{offset: offset, key: key, value: maphash.Bytes(keySeed, record.Value), published: c.PublishedIndex(&record),
				origin: c.Origin(s.here, &record)})
		}
	}
	return jobs, c.Bytes, nil
}

// requestRedriveSearch follows a call in which the queue may have read keys. state.mu is held.
func (q *queueState) requestRedriveSearch() {
	if q.search == nil && len(q.machine.UncheckedRedrives(1)) > 0 {
		q.part.rt.backfills.Put(q.part)
	}
}

// stepRedriveSearches does one step for each queue that has redriven jobs to check, and reports whether there was any.
func (p *Partition) stepRedriveSearches() (more bool, err error) {
	for _, q := range p.state.list() {
		s, err := q.currentRedriveSearch()
		if err != nil {
			return true, err
		}
		if s == nil {
			continue
		}
		more = true
		if !s.done() {
			err = s.step(p.log, int(p.rt.Scaled(backfillStepBytes)))
		}
		if err == nil {
			err = q.applyRedriveSearch(s)
		}
		if err != nil {
			return true, err
		}
	}
	return more, nil
}

// currentRedriveSearch begins a search if the queue has none and needs one.
func (q *queueState) currentRedriveSearch() (*redriveSearch, error) {
	if _, err := q.part.openServed(); err != nil {
		return nil, err
	}
	defer q.part.unlockState()
	if q.search == nil {
		if offsets := q.machine.UncheckedRedrives(searchedTogether); len(offsets) > 0 {
			q.search = newRedriveSearch(q.machine.Start(), offsets, q.part.aborted)
			q.search.here = q.part.served.AsTarget()
		}
	}
	return q.search, nil
}

// applyRedriveSearch tells the queue what a search has decided. If that fails, the queue is rebuilt and asks again.
func (q *queueState) applyRedriveSearch(s *redriveSearch) error {
	if len(s.decided) == 0 {
		return nil
	}
	p := q.part
	st, err := p.openServedForChange()
	if err != nil {
		return err
	}
	if st.queues[q.generation] != q { // it was removed
		p.unlockState()
		return nil
	}
	for _, job := range s.decided {
		q.machine.CheckedRedrive(job.offset, job.newest.offset, st.now, &st.record)
	}
	s.decided = nil
	if s.done() {
		q.search = nil
	}
	p.rt.Counts.NoteSuperseded(st.record.Items)
	_, ready, err := p.appendSettled(p.log, q)
	p.unlockState(q)
	q.refresh(ready)
	return err
}
