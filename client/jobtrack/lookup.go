// Package jobtrack looks up jobs and waits for their end, for the Go client and the HTTP API.
//
// All waits for one partition of a queue share one JOB_WATCH, which reports the offsets and tickets that ended. Only
// those jobs are looked up again, so an idle wait costs no request and no goroutine. Registering each wait in the
// broker would need cancellation, a bound, and a repeat after every failover.
package jobtrack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const (
	maxRequests = 256 // of each kind at a time: those that the broker holds, and the others
	fanOut      = 16  // requests of one lookup at a time

	allIDs = jobwire.ForgottenIDs | jobwire.TimedIDs // the whole search for an ID in one partition
)

// Broker is how a Tracker reaches the broker. Its methods return within a timeout of their own.
type Broker interface {
	Ask(ctx context.Context, op protocol.Opcode, topic string, request Request) ([]byte, error)
	// Partitions has an element for each partition of a topic, which is true if it is available.
	Partitions(ctx context.Context, topic string) ([]bool, error)
	// Disconnected reports whether err means that there is no connection at the moment.
	Disconnected(err error) bool
}

// Request is the payload of a request.
type Request interface{ AppendTo([]byte) []byte }

// Tracker is safe for concurrent use. Its goroutines end with their last request, once nobody waits.
type Tracker struct {
	broker  Broker
	now     func() time.Time
	timeout time.Duration
	hold    time.Duration
	asking  chan struct{} // one element for each request that the broker does not hold
	holding chan struct{} // one for each that it may hold

	mu     sync.Mutex
	groups map[Queue]*group
}

// New returns a Tracker for a broker whose requests end after timeout.
func New(b Broker, timeout time.Duration, now func() time.Time) *Tracker {
	return &Tracker{broker: b, now: now, timeout: timeout, hold: min(jobwire.MaxHold, timeout/2),
		asking: make(chan struct{}, maxRequests), holding: make(chan struct{}, maxRequests)}
}

// Queue is one partition of a queue, or with protocol.AllPartitions the one that has the job.
type Queue struct {
	Topic string
	jobwire.Queue
}

// Job names a job.
type Job struct {
	Queue
	jobwire.Selector
	Follow  jobwire.Search // the moves that Status follows; a wait follows all
	Changes bool           // Tracker.Follow also reports changes of the state, the position and the progress

	chained bool // a step of a flow has led to it
}

// check refuses a job that has no offset, ticket or ID, or an invalid name.
func (j Job) check() error {
	switch {
	case j.ByID() && j.ID == "":
		return &protocol.Error{Code: protocol.BadRequest, Detail: "the job has no offset, ticket or ID"}
	case len(j.ID) > protocol.MaxID:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "message ID", Actual: uint64(len(j.ID)), Limit: protocol.MaxID, Setting: "id"}
	}
	return cmp.Or(protocol.ValidTopic(j.Topic), protocol.ValidGroup(j.Name))
}

// At returns the job named by the position and topic ID in its status s. A position stays valid after the broker has
// forgotten the job's message ID, and the topic ID keeps it from matching a job of a later topic with the same name.
func (j Job) At(s Status) Job {
	j.Partition, j.TopicID = s.Partition, s.TopicID
	j.Offset, j.Ticket = s.Offset, s.Ticket
	if s.Chained { // the ID is that of an earlier step
		j.Topic, j.Name, j.ID, j.chained = s.Topic, s.Queue, "", true
	}
	return j
}

// next returns the job to look up after the answer a. The broker follows a job only for a limited number of steps and
// within one partition, so the answer may name a replacement or successor. A search of all partitions by ID follows
// nothing, so that job is looked up again in its own partition.
func (j Job) next(a Answer) (next Job, moved bool) {
	next = j.At(a.Status)
	switch {
	case a.Err != nil:
		return j, false
	case a.Status.SupersededBy != 0 && j.Follow.Has(jobwire.Replacements) && !j.isCall():
		next.Selector = jobwire.Selector{Offset: a.Status.SupersededBy}
		return next, true
	case a.Status.Next.Placed() && j.Follow.Has(jobwire.Steps):
		return j.jobAt(a.Status.Next), true
	}
	mayContinue := a.Status.Continued && j.Follow.Has(jobwire.Steps)
	mayBeRedriven := a.Status.State == protocol.StateDead && j.Follow.Has(jobwire.Redrives)
	return next, (mayBeRedriven || mayContinue || j.Follow.Has(jobwire.WithLabels)) && j.Partition == protocol.AllPartitions
}

// Status is what has become of a job.
type Status struct {
	Topic, Queue string
	Partition    uint32
	jobwire.Finding

	callID string // set if the job is a call, for reading its result
}

// PublicStatus converts to client.JobStatus, which documents the fields.
type PublicStatus struct {
	TopicID                          uint64
	Partition                        uint32
	Offset, Ticket                   uint64
	State                            protocol.MessageState
	Attempts                         int
	Error, Result, Holder            string
	NextAttempt, LeaseUntil, EndedAt time.Time
	ResultError                      string
	SupersededBy                     uint64
	Progress                         string
	ResultBytes                      int
	Continued                        bool
	ContinuedBy                      protocol.Address
	ContinuedTicket                  uint64
	ContinuedIn                      string
	Batch                            bool
	Parts, PartsEnded                int
	BatchCancelled                   bool
	Chained                          bool
	Topic, Queue                     string
	Type                             string
	Filtered                         bool
}

// Public converts the status to the form that applications see. The broker's one time, At, becomes EndedAt, LeaseUntil
// or NextAttempt, depending on the state. A job that the filter kept out gets a flag instead of an error text.
func (s Status) Public() PublicStatus {
	p := PublicStatus{TopicID: s.TopicID, Partition: s.Partition, Offset: s.Offset, Ticket: s.Ticket, State: s.State,
		Attempts: int(s.Attempts), Error: s.Error, Result: s.Result, Holder: s.Holder, ResultError: s.ResultError, SupersededBy: s.SupersededBy}
	p.Progress, p.ResultBytes, p.Continued = s.Progress, int(s.ResultBytes), s.Continued
	p.Batch, p.Parts, p.PartsEnded, p.BatchCancelled = s.Batch, int(s.Parts), int(s.PartsEnded), s.Cancelled
	p.Type = s.Type
	if s.Filtered() {
		p.Filtered, p.Error = true, ""
	}
	if next := &s.Next; next.Placed() {
		p.ContinuedBy = protocol.Address{Topic: next.Topic, Partition: next.Partition, Offset: next.Offset}
		p.ContinuedTicket, p.ContinuedIn = next.Ticket, next.Name
	}
	if s.Chained {
		p.Chained, p.Topic, p.Queue = true, s.Topic, s.Queue
	}
	switch at := time.Unix(0, int64(s.At)); {
	case s.At == 0:
	case jobwire.Ended(s.State):
		p.EndedAt = at
	case s.State == protocol.StateLeased:
		p.LeaseUntil = at
	default:
		p.NextAttempt = at
	}
	return p
}

// Answer is a status, or the reason why there is none.
type Answer struct {
	Status Status
	Err    error

	elsewhereDown bool // the job was found, and Err is an outage of its dead-letter topic or of the partition of its successor
}

// Final reports whether the answer ends a wait.
func (a Answer) Final() bool { return a.Err != nil || jobwire.Ended(a.Status.State) }

// Status looks up one job.
func (t *Tracker) Status(ctx context.Context, job Job) (Status, error) {
	a := t.answer(ctx, job)
	return a.Status, a.Err
}

// StatusWithRetry is like Status, but retries for up to the request timeout while the job was found and only another
// partition that the lookup needs is down, such as its dead-letter topic.
func (t *Tracker) StatusWithRetry(ctx context.Context, job Job) (Status, error) {
	for began := t.now(); ; {
		a := t.answer(ctx, job)
		if !a.elsewhereDown || t.now().Sub(began) >= t.timeout {
			return a.Status, a.Err
		}
		if err := concurrent.Sleep(ctx, longestPause); err != nil {
			return Status{}, err
		}
	}
}

// answer looks up one job, and follows it through further requests for as long as Job.next says that it has moved.
func (t *Tracker) answer(ctx context.Context, job Job) Answer {
	if err := job.check(); err != nil {
		return Answer{Err: err}
	}
	for {
		a := t.lookUpOne(ctx, job)
		// Chained says that the status is that of a later step, which an earlier request may have led to.
		a.Status.Chained = a.Status.Chained || job.chained && a.Err == nil
		var moved bool
		if job, moved = job.next(a); !moved {
			return a
		}
	}
}

// lookUpOne looks up one job. It asks again while the job is dying, which the broker reports for only a few seconds,
// so that a status right after a job's rejection says that it is dead.
func (t *Tracker) lookUpOne(ctx context.Context, job Job) Answer {
	for pause := shortestPause; ; pause = min(2*pause, longestPause) {
		a := t.lookUp(ctx, job.Queue, []jobwire.Selector{job.Selector}, job.Follow)[0]
		if !a.Status.Dying() {
			return a
		}
		if err := concurrent.Sleep(ctx, pause); err != nil {
			return Answer{Err: err}
		}
	}
}

// ask sends a request to the broker, and limits how many of the tracker's requests run at once.
func (t *Tracker) ask(ctx context.Context, op protocol.Opcode, topic string, request Request) ([]byte, error) {
	select {
	case t.asking <- struct{}{}:
		defer func() { <-t.asking }()
		return t.broker.Ask(ctx, op, topic, request)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func allFailed(n int, err error) []Answer { return slices.Repeat([]Answer{{Err: err}}, n) }

// lookUp looks up at most jobwire.MaxLookups jobs of one queue, and returns an answer for each. It adds the topic, the
// queue and the position of any successor in another partition. follow says which moves of a job the broker follows; it
// is ignored while the partition is unknown.
func (t *Tracker) lookUp(ctx context.Context, q Queue, jobs []jobwire.Selector, follow jobwire.Search) []Answer {
	answers := t.inQueue(ctx, q, jobs, follow)
	for i := range answers {
		if a := &answers[i]; a.Err == nil {
			a.Status.Topic, a.Status.Queue = q.Topic, q.Name
			t.placeNext(ctx, a, follow)
		}
	}
	return answers
}

// inQueue looks up jobs of one queue: in the partition that q names, or else in all of them.
func (t *Tracker) inQueue(ctx context.Context, q Queue, jobs []jobwire.Selector, follow jobwire.Search) []Answer {
	if q.Partition != protocol.AllPartitions {
		return t.inPartition(ctx, q, jobs, allIDs|follow)
	}
	available, err := t.broker.Partitions(ctx, q.Topic)
	switch {
	case err != nil:
		return allFailed(len(jobs), err)
	case len(available) == 1:
		q.Partition = 0
		return t.inPartition(ctx, q, jobs, allIDs)
	}
	return t.inAllPartitions(ctx, q, jobs, available)
}

// inPartition looks up jobs of one partition with a single JOB_LOOKUP, and returns an answer for each.
func (t *Tracker) inPartition(ctx context.Context, q Queue, jobs []jobwire.Selector, search jobwire.Search) []Answer {
	payload, err := t.ask(ctx, protocol.OpJobLookup, q.Topic, &jobwire.Lookups{Queue: q.Queue, Search: search | jobwire.WithDetails, Jobs: callsByID(jobs)})
	var reply jobwire.Findings
	if err == nil {
		err = reply.Decode(payload)
	}
	if err == nil && len(reply.Jobs) != len(jobs) {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("JOB_LOOKUP answered for %d of %d jobs", len(reply.Jobs), len(jobs))}
	}
	answers := allFailed(len(jobs), err)
	for i := 0; err == nil && i < len(jobs); i++ {
		if f := reply.Jobs[i]; f.Code == protocol.OK {
			answers[i].Status = Status{Partition: q.Partition, Finding: f}
			if jobwire.IsCallID(jobs[i].ID) && !f.Chained {
				answers[i].Status.callID = jobs[i].ID
			}
		} else {
			answers[i].Err = &protocol.Error{Code: f.Code, Detail: f.Error}
			// NO_QUORUM for a single job concerns another partition, because an outage of this one fails the whole request.
			answers[i].elsewhereDown = f.Code == protocol.NoQuorum
		}
	}
	return answers
}

// mayPass reports whether err, which is not nil, is a temporary failure such as an outage or a timeout, so that the
// request is worth repeating.
func (t *Tracker) mayPass(err error) bool {
	return protocol.AsError(err).Retriable() || errors.Is(err, protocol.UnknownOutcome) || t.broker.Disconnected(err) || errors.Is(err, context.DeadlineExceeded)
}

// idSearch is one round of requests for the IDs that no earlier round has found.
type idSearch struct {
	available bool // which partitions it asks
	search    jobwire.Search
	only      jobwire.IDKind // PlainID = all kinds
}

func (p idSearch) appliesTo(id string) bool {
	kind, _ := jobwire.ParseID(id)
	return p.only == jobwire.PlainID || p.only == kind
}

// idSearches search only for an ID that no available partition remembers, and then wait for the unavailable ones. A search
// by time is short at first, because all partitions but one read in vain. An application may use a TimedID again in any
// partition, so its time counts only if none has an unfinished job with it.
var idSearches = []idSearch{
	{available: true},
	{available: true, search: jobwire.NearbyIDs, only: jobwire.UniqueID},
	{available: true, search: jobwire.ForgottenIDs},
	{available: false, search: jobwire.ForgottenIDs},
	{available: true, search: jobwire.TimedIDs | jobwire.NearbyIDs, only: jobwire.TimedID},
	{available: true, search: jobwire.TimedIDs, only: jobwire.TimedID},
	{available: false, search: jobwire.TimedIDs, only: jobwire.TimedID},
}

// inAllPartitions looks up IDs whose partition is unknown, because a message's key or its producer may have chosen any.
// It asks the partitions concurrently, once for each kind of search in idSearches, and repeats only the IDs that are
// still missing.
func (t *Tracker) inAllPartitions(ctx context.Context, q Queue, jobs []jobwire.Selector, available []bool) []Answer {
	var mu sync.Mutex
	matches := make([]idMatches, len(jobs))
	for _, kind := range idSearches {
		var missing []jobwire.Selector
		// Collect the IDs that this kind of search applies to, and that have neither a match nor a failure yet.
		var indexes []int
		for i, j := range jobs {
			if j.ByID() && kind.appliesTo(j.ID) && len(matches[i].partitions) == 0 && matches[i].failed == nil {
				missing, indexes = append(missing, j), append(indexes, i)
			}
		}
		if len(missing) == 0 {
			continue
		}
		concurrent.Range(len(available), fanOut, func(n int) {
			// Each kind of search is either for the available partitions or for the unavailable ones.
			if available[n] != kind.available {
				return
			}
			one := q
			one.Partition = uint32(n)
			answers := t.inPartition(ctx, one, missing, kind.search)
			mu.Lock()
			defer mu.Unlock()
			for k, a := range answers {
				matches[indexes[k]].add(a)
			}
		})
	}
	// Only an ID can be searched for. An offset or a ticket means nothing without its partition.
	answers := allFailed(len(jobs), &protocol.Error{Code: protocol.BadRequest,
		Detail: fmt.Sprintf(`"partition": required, because topic %s has %d`, q.Topic, len(available))})
	for i, j := range jobs {
		if j.ByID() {
			answers[i] = matches[i].answer(q, j.ID)
		}
	}
	return answers
}

// idMatches is what the partitions have said about one ID.
type idMatches struct {
	status     Status
	partitions []int
	failed     error
}

// add records one partition's answer. That it does not know the job is no failure.
func (m *idMatches) add(a Answer) {
	if a.Err == nil {
		m.status, m.partitions = a.Status, append(m.partitions, int(a.Status.Partition))
	} else if !errors.Is(a.Err, protocol.UnknownJob) {
		m.failed = cmp.Or(m.failed, a.Err)
	}
}

// answer concludes the search of all partitions for an ID. The job is unknown only if every partition has answered, and
// it is ambiguous if several have the ID.
func (m *idMatches) answer(q Queue, id string) Answer {
	switch {
	case len(m.partitions) == 1:
		return Answer{Status: m.status}
	case len(m.partitions) > 1:
		var places []string
		for _, n := range slices.Sorted(slices.Values(m.partitions)) {
			places = append(places, strconv.Itoa(n))
		}
		return Answer{Err: &protocol.Error{Code: protocol.BadRequest, Hint: "name the partition too",
			Detail: fmt.Sprintf("the ID %q is in the partitions %s of %s", id, strings.Join(places, ", "), q.Topic)}}
	case m.failed != nil:
		return Answer{Err: m.failed}
	}
	return Answer{Err: &protocol.Error{Code: protocol.UnknownJob, Hint: "an ID is remembered for the topic's id_window; an address, a ticket or a UUID of version 7 lasts longer",
		Detail: fmt.Sprintf("queue %q of %s has no job with the ID %q", q.Name, q.Topic, id)}}
}
