package client

import (
	"context"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/message/deadheader"
	"github.com/millrace-mq/millrace/internal/protocol/match"
	"github.com/millrace-mq/millrace/protocol"
)

// addressee is the subscription that failed a message. With OnlyFailed, no other gets the copy.
type addressee struct {
	generation uint32
	filter     *match.Pattern // nil = none, or unknown
	err        error
}

// addressee returns the generation of the only subscription of topic that should get a letter's message; 0 = all. The
// lookup is by name, so a recreated subscription gets the letters of its predecessor.
func (r *redrive) addressee(ctx context.Context, topic string, letter *Record) (uint32, error) {
	if !r.o.OnlyFailed {
		return 0, nil
	}
	facts, _ := deadheader.Split(letter.Headers)
	name, _ := facts.Get(deadheader.Subscription)
	if len(name) == 0 {
		return 0, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s/%d@%d names no queue", letter.Topic, letter.Partition, letter.Offset)}
	}
	to := r.describeAddressee(ctx, topic, string(name))
	return to.generation, to.err
}

// describeAddressee asks the broker once for each subscription.
func (r *redrive) describeAddressee(ctx context.Context, topic, name string) addressee {
	key := [2]string{topic, name}
	to, known := r.addressees[key]
	if !known {
		info, err := r.c.DescribeSubscription(ctx, topic, name)
		filter, _ := match.Parse(info.Spec.Match) // nil without a filter
		to = addressee{info.Generation, filter, err}
		r.addressees[key] = to
	}
	return to
}

// checkQueueFilter refuses a letter whose copy would be filtered by the queue that failed it, because the job would be
// lost. A queue that cannot be described prevents nothing: a plain redrive needs neither the queue nor a right to it.
func (r *redrive) checkQueueFilter(ctx context.Context, m *Message, letter *Record) error {
	facts, _ := deadheader.Split(letter.Headers)
	name, _ := facts.Get(deadheader.Subscription)
	bypassesFilter := r.o.OnlyFailed || r.returnsToFlow(letter)
	if bypassesFilter || r.o.Into != "" || len(name) == 0 {
		return nil
	}
	filter := r.describeAddressee(ctx, m.Topic, string(name)).filter
	if filter == nil {
		return nil
	}
	i := slices.IndexFunc(m.Headers, func(h Header) bool { return h.Name == filter.Header })
	if i >= 0 && filter.Matches(m.Headers[i].Value) {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest,
		Detail: fmt.Sprintf("queue %s failed this job, but its filter would now keep it out", name),
		Hint:   fmt.Sprintf("redrive it only to that queue (--only-failed), which bypasses the filter, or to the queues that it matches (--into %s)", m.Topic)}
}

// producerKind is what differs between the producers of a redrive.
type producerKind struct {
	generation uint32 // of the addressee; 0 = all subscriptions
	fit        sizeFit
}

// producer returns the producer for a letter's message.
func (r *redrive) producer(ctx context.Context, m *Message, letter *Record) (*Producer, error) {
	generation, err := r.addressee(ctx, m.Topic, letter)
	if err != nil {
		return nil, err
	}
	kind := producerKind{generation, r.target(ctx, m.Topic).fit(m)}
	if p := r.producers[kind]; p != nil {
		return p, nil
	}
	p, err := r.c.NewProducer(Durable(protocol.LevelDurable), WaitOnBacklog(), func(c *producerConfig) error {
		c.redriveTo = generation
		c.fullTopics = r.full
		c.converted = kind.fit == fitsAsDeflate
		c.oversized = kind.fit == fitsAsLZ4 || c.converted
		c.openFlags = protocol.OpenNoCreate // the topic may be deleted during the redrive
		return nil
	})
	if err != nil {
		return nil, err
	}
	p.sendInterceptors = nil // dead letters are republished unchanged
	r.producers[kind] = p
	return p, nil
}
