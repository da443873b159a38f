package jobtrack

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// This file tells whether a dead letter is a cancelled job, or a step of a cancelled flow. The broker never
// delivers the copy of such a step. It does not recognize the copy of another job, so a redrive must leave that letter.

// timeout bounds the wait for a partition, because dead letters can be listed while their source is down.
const timeout = 3 * time.Second

// quietFor is how long a queue that remembers no dead jobs is asked only about steps. It saves a request for each letter.
const quietFor = time.Second

type source struct {
	topic, queue string
	partition    uint32
}

// CancellationChecker serves one listing or redrive. It is not safe for concurrent use.
type CancellationChecker struct {
	broker  rpc.Asker
	now     func() time.Time
	patient bool                 // it waits for an answer about a job that is no step as for any request
	failed  map[source]error     // these are not asked again
	quiet   map[source]time.Time // when these last remembered no dead jobs

	created map[source]time.Time           // of the queues with cancelled jobs; zero = the user may not ask
	rights  map[string]*rpc.PreflightReply // by the name of a topic or queue
}

// NewCancellationChecker returns a CancellationChecker for a listing.
func NewCancellationChecker(b rpc.Asker, now func() time.Time) *CancellationChecker {
	return &CancellationChecker{
		broker:  b,
		now:     now,
		failed:  make(map[source]error),
		quiet:   make(map[source]time.Time),
		created: make(map[source]time.Time),
		rights:  make(map[string]*rpc.PreflightReply),
	}
}

// NewRedriveChecker returns a CancellationChecker for a redrive. Unlike that for a listing, it does not shorten the
// wait for an answer about a job that is not a step, because a redrive would otherwise run a cancelled job again.
func NewRedriveChecker(b rpc.Asker, now func() time.Time) *CancellationChecker {
	c := NewCancellationChecker(b, now)
	c.patient = true
	return c
}

// Step reports whether the message that died at origin in a queue, at the time died, was cancelled, alone or with its
// flow. It returns false if the broker does not tell, for example to a user who may not read the queue. To keep a long
// listing fast, it does not ask a partition again after a failure, nor for a while about plain jobs if that partition
// remembers no dead ones.
func (c *CancellationChecker) Step(ctx context.Context, origin protocol.Address, queue string, died time.Time, headers protocol.Headers) bool {
	from, isStep := source{origin.Topic, queue, origin.Partition}, flow.IsStep(headers)
	// Skip the request if this partition has failed, or has recently said that it remembers no dead plain job.
	if c.failed[from] != nil || !isStep && c.now().Sub(c.quiet[from]) < quietFor {
		return false
	}
	if isStep || !c.patient {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	if !c.patient && c.lacksRights(ctx, origin.Topic, queue) {
		return false
	}
	var report jobwire.Report
	job := jobwire.Selection{Partition: origin.Partition, Name: queue, Offsets: []uint64{origin.Offset}}
	c.failed[from] = c.broker.Ask(ctx, protocol.OpMessageInspect, origin.Topic, &job, &report)
	if c.failed[from] != nil || len(report.Items) != 1 {
		return false
	}
	if remembersDeaths := report.Items[0].Done; !remembersDeaths {
		c.quiet[from] = c.now()
	}
	if !strings.HasPrefix(report.Items[0].Error, jobwire.ReasonCancelled) {
		return false
	}
	if inRemovedQueue := report.Items[0].State == protocol.StateAny; inRemovedQueue {
		return true
	}
	// Letters outlast their topic, and in a new topic of that name the address belongs to another job.
	created, err := c.creationOf(ctx, from)
	c.failed[from] = err
	return err == nil && !died.Before(created)
}

// creationOf returns when a queue was created, so that a dead letter from an earlier queue of that name can be
// recognized. It returns the zero time if the user may not describe the queue. The answer is cached.
func (c *CancellationChecker) creationOf(ctx context.Context, queue source) (time.Time, error) {
	created, asked := c.created[queue]
	if asked {
		return created, nil
	}
	var info protocol.SubscriptionInfo
	err := c.broker.Ask(ctx, protocol.OpSubscriptionShowPartial, queue.topic, &protocol.SubscriptionName{Name: queue.queue}, &info)
	if err == nil {
		created = time.Unix(0, int64(info.Created))
	} else if !errors.Is(err, protocol.Denied) {
		return created, err
	}
	c.created[queue] = created
	return created, nil
}

// lacksRights reports whether the user is known not to be allowed to inspect the jobs of a queue. Asking anyway would
// write a refusal to the audit log for each listing.
func (c *CancellationChecker) lacksRights(ctx context.Context, topic, queue string) bool {
	ofTopic, ofQueue := c.rightsOn(ctx, topic), c.rightsOn(ctx, queue)
	if ofTopic == nil || ofQueue == nil {
		return false
	}
	return !ofTopic.TopicRights.Has(protocol.RightRead) || !ofQueue.GroupRights.Has(protocol.RightRead)
}

// rightsOn returns the user's rights on the topic and on the queue of that name, or nil if the broker does not tell. It
// asks the broker only once for each name.
func (c *CancellationChecker) rightsOn(ctx context.Context, name string) *rpc.PreflightReply {
	reply, asked := c.rights[name]
	if !asked {
		reply = new(rpc.PreflightReply)
		if c.broker.Ask(ctx, protocol.OpPreflight, name, &rpc.Preflight{}, reply) != nil {
			reply = nil
		}
		c.rights[name] = reply
	}
	return reply
}

// Letter reports whether the job of a dead letter, or its flow, was cancelled. It takes the job's address, queue and
// time of death from the letter's headers, and asks Step.
func (c *CancellationChecker) Letter(ctx context.Context, headers protocol.Headers) bool {
	origin, queue, own, isLetter := parse(headers)
	stamp, _ := headers.Get(jobwire.HeaderDeadAt)
	died, err := time.Parse(time.RFC3339Nano, string(stamp))
	if err != nil { // without a time, nothing shows that it is from an earlier queue
		died = c.now()
	}
	return isLetter && c.Step(ctx, origin, queue, died, own)
}

// Outage returns the temporary error that kept Letter from finding out whether a dead letter's job was cancelled, or
// nil. A redrive must then leave the letter, because the broker would run the copy of a cancelled job. That does not
// apply to a step of a flow, whose copy the broker recognizes itself, nor after a definite refusal.
func (c *CancellationChecker) Outage(headers protocol.Headers) error {
	origin, queue, own, isLetter := parse(headers)
	err := c.failed[source{origin.Topic, queue, origin.Partition}]
	if err == nil || !isLetter || flow.IsStep(own) {
		return nil
	}
	refusal, answered := errors.AsType[*protocol.Error](err)
	if answered && !refusal.Retriable() && refusal.Code != protocol.UnknownOutcome {
		return nil
	}
	return err
}

// parse returns where a letter's job has died, and the headers of that job.
func parse(headers protocol.Headers) (origin protocol.Address, queue string, own protocol.Headers, isLetter bool) {
	facts, own := jobwire.SplitDeadLetterHeaders(headers)
	text := func(name string) string {
		value, _ := facts.Get(name)
		return string(value)
	}
	partition, partitionErr := strconv.ParseUint(text(jobwire.HeaderOriginPartition), 10, 32)
	offset, offsetErr := strconv.ParseUint(text(jobwire.HeaderOriginOffset), 10, 64)
	origin = protocol.Address{Topic: text(jobwire.HeaderOriginTopic), Partition: uint32(partition), Offset: offset}
	isJob := text(jobwire.HeaderOriginGroup) == "" // the record of a group cannot be cancelled
	return origin, text(jobwire.HeaderSubscription), own, isJob && partitionErr == nil && offsetErr == nil
}
