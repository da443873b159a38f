package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// FailedBy returns a filter for RedriveOptions and DropDeadLetters that selects the letters of one queue. All queues of a
// topic share a dead-letter topic by default.
func FailedBy(queue string) func(*Record) bool {
	return func(letter *Record) bool { return queueOfLetter(letter) == queue }
}

// queueOfLetter returns the name of the queue that failed a job, or "".
func queueOfLetter(letter *Record) string {
	facts, _ := jobwire.SplitDeadLetterHeaders(letter.Headers)
	name, _ := facts.Get(jobwire.HeaderSubscription)
	return string(name)
}

// addressee is the queue or group that a copy is meant for. The broker either gives it the copy or refuses
// that, whatever this file has found out. The zero value names no queue.
type addressee struct {
	mark protocol.RedriveMark
	name string
}

// markFrame writes into a frame's prelude which queue a redriven copy is meant for, so that the broker can keep the
// copy from other queues, or refuse it if that queue is gone. It does nothing for ordinary messages.
func (a addressee) markFrame(p *protocol.Prelude) {
	switch a.mark {
	case protocol.MarkOnlyName:
		p.RedriveOnlyFor(a.name)
	case protocol.MarkAllAndName:
		p.RedriveFor(a.name)
	case protocol.MarkOnlyGroup:
		p.RedriveToGroup(a.name)
	}
}

// runFlags returns the flags for the PRODUCE header that announce redriven copies, and say whether they are for one
// queue or for all. They go with the mark that markFrame puts on each frame.
func (a addressee) runFlags() uint32 {
	switch a.mark {
	case protocol.NotRedriven:
		return 0
	case protocol.MarkAllAndName:
		return protocol.RunRedriveAll
	}
	return protocol.RunRedrive
}

// describedQueue is a queue as the redrive first saw it.
type describedQueue struct {
	name   string
	filter *match.Pattern // nil = none, or unknown
	err    error
}

func describedQueueOf(info *protocol.SubscriptionInfo) describedQueue {
	filter, _ := match.Parse(info.Spec.Match) // nil without a filter
	return describedQueue{name: info.Spec.Name, filter: filter}
}

// accepts reports whether the queue's filter lets the message in. A queue without a filter takes every message.
func (q describedQueue) accepts(m *Message) bool {
	if q.filter == nil {
		return true
	}
	i := slices.IndexFunc(m.Headers, func(h Header) bool { return h.Name == q.filter.Header })
	return i >= 0 && q.filter.Matches(m.Headers[i].Value)
}

// addressee returns the queue that must get the copy m of a letter, which is normally the queue that failed the job. It
// fails if that queue is gone, because the letter would then be removed and never run. The lookup is by name, so a
// recreated queue gets the letters of its predecessor.
func (r *redrive) addressee(ctx context.Context, m *Message, letter *Record) (addressee, error) {
	if r.o.Into != "" {
		return r.addresseeInto(m, letter)
	}
	if group := groupOfLetter(letter); group != "" {
		return addressee{mark: protocol.MarkOnlyGroup, name: group}, r.checkGroup(ctx, m, group)
	}
	name := queueOfLetter(letter)
	if name == "" {
		return addressee{}, &protocol.Error{Code: protocol.BadRequest, Hint: "name a topic to redrive it into",
			Detail: fmt.Sprintf("%s/%d@%d names no queue", letter.Topic, letter.Partition, letter.Offset)}
	}
	q := r.describeQueue(ctx, m.Topic, name)
	if errors.Is(q.err, protocol.UnknownSubscription) {
		return addressee{}, queueGone(m.Topic, name)
	}
	// A copy bypasses the filter, on which the queue's workers rely. The steps of its flows never had to match.
	if !q.accepts(m) && !r.returnsToFlow(letter) {
		return addressee{}, &protocol.Error{Code: protocol.BadRequest, Hint: "correct the filter, or drop the letter",
			Detail: fmt.Sprintf("the filter of queue %s of %s excludes this job", name, m.Topic)}
	}
	return addressee{mark: protocol.MarkOnlyName, name: name}, nil
}

// addresseeInto picks one of the queues that want a message in the topic of RedriveOptions.Into. A topic without queues
// takes every message, for its readers and its future queues.
func (r *redrive) addresseeInto(m *Message, letter *Record) (addressee, error) {
	queues, err := r.queuesOfInto()
	if err != nil || len(queues) == 0 {
		return addressee{}, err
	}
	own := queueOfLetter(letter)
	ownExists := slices.ContainsFunc(queues, func(q describedQueue) bool { return q.name == own })
	if ownExists && r.returnsToFlow(letter) { // only its own queue can continue the flow
		return addressee{mark: protocol.MarkOnlyName, name: own}, nil
	}
	if i := slices.IndexFunc(queues, func(q describedQueue) bool { return q.accepts(m) }); i >= 0 {
		return addressee{mark: protocol.MarkAllAndName, name: queues[i].name}, nil
	}
	return addressee{}, &protocol.Error{Code: protocol.BadRequest,
		Detail: fmt.Sprintf("the filter of every queue of %s would keep this job out", m.Topic),
		Hint:   "give a queue a filter that matches it, or choose another topic"}
}

// queueGone is the error for a letter whose queue does not exist.
func queueGone(topic, name string) error {
	return &protocol.Error{Code: protocol.UnknownSubscription,
		Detail: fmt.Sprintf("topic %s has no queue %q, which failed this job", topic, name),
		Hint:   fmt.Sprintf("create it again (millrace queues create %s %s), or give the job to the other queues (--queue %[2]s --into %[1]s)", topic, display.ShellWord(name))}
}

// explainRefusal adds the queue's name and advice to the broker's refusal of a copy whose queue was removed meanwhile.
// For a group's copy it adds the group's name, of which the broker gets only a hash.
func (r *redrive) explainRefusal(topic string, letter *Record, err error) error {
	if group := groupOfLetter(letter); group != "" && r.o.Into == "" {
		return fmt.Errorf("for group %q: %w", group, err)
	}
	found := rpc.UnknownQueue.Submatches(err)
	if found == nil || found[1] != topic { // the dead-letter topic's own queue can be missing too
		return err
	}
	if r.o.Into != "" {
		return fmt.Errorf("%w; it was removed during the redrive, so redrive again", err)
	}
	return queueGone(topic, queueOfLetter(letter))
}

// describeQueue returns a queue's filter, or the error of looking it up. The result is cached, so that
// the broker is asked once for each queue and not for each letter.
func (r *redrive) describeQueue(ctx context.Context, topic, name string) describedQueue {
	key := [2]string{topic, name}
	q, known := r.queues[key]
	if !known {
		info, err := r.c.DescribeSubscription(ctx, topic, name)
		q = describedQueueOf(&info)
		q.err = err
		r.queues[key] = q
	}
	return q
}

// listQueuesOfInto lists the queues of RedriveOptions.Into that the user may describe.
func (r *redrive) listQueuesOfInto(ctx context.Context) (queues []describedQueue, err error) {
	for info, err := range r.c.Subscriptions(ctx, r.o.Into) {
		if err != nil {
			return nil, err
		}
		queues = append(queues, describedQueueOf(&info))
	}
	return queues, nil
}

// keepKeyOrder keeps the letters of one key in order. A redrive uses several producers, and only messages of the same
// producer keep their order. So if a copy with this key is in flight on a producer other than p, it waits for the moves
// in flight.
func (r *redrive) keepKeyOrder(ctx context.Context, p *Producer, key []byte) {
	// Order does not matter without a key or without copies. Without Into, no queue gets the copies of two
	// producers.
	if key == nil || r.drop || r.o.Into == "" {
		return
	}
	if last := r.keysInFlight[string(key)]; last != nil && last != p {
		r.awaitMoves(ctx)
	}
	if r.inFlight == 0 {
		clear(r.keysInFlight)
	}
	r.keysInFlight[string(key)] = p
}

// producerKind is what differs between the producers of a redrive.
type producerKind struct {
	to  addressee
	fit sizeFit
}

// producer returns the producer for the copy m of a letter, and creates it on first use. The target queue and the
// compression that a large message needs are options of a producer, so the redrive has one producer for each
// combination.
func (r *redrive) producer(ctx context.Context, m *Message, letter *Record) (*Producer, error) {
	to, err := r.addressee(ctx, m, letter)
	if err != nil {
		return nil, err
	}
	kind := producerKind{to, r.target(ctx, m.Topic).fit(m, r.returnsToOrigin(letter))}
	if p := r.producers[kind]; p != nil {
		return p, nil
	}
	p, err := r.c.NewProducer(Durable(protocol.LevelDurable), WaitOnBacklog(), func(c *producerConfig) error {
		c.redriveTo = to
		c.fullTopics = r.full
		c.converted = kind.fit == fitsConverted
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
