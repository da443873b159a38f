package redrive

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// QueueOf returns the name of the queue that failed a job, or "".
func QueueOf(letter protocol.Headers) string {
	facts, _ := jobwire.SplitDeadLetterHeaders(letter)
	name, _ := facts.Get(jobwire.HeaderSubscription)
	return string(name)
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
func (q describedQueue) accepts(m *producer.Message) bool {
	if q.filter == nil {
		return true
	}
	i := slices.IndexFunc(m.Headers, func(h producer.Header) bool { return h.Name == q.filter.Header })
	return i >= 0 && q.filter.Matches(m.Headers[i].Value)
}

// addressee returns the queue that must get the copy m of a letter, which is normally the queue that failed the job. It
// fails if that queue is gone, because the letter would then be removed and never run. The lookup is by name, so a
// recreated queue gets the letters of its predecessor.
func (r *redrive) addressee(ctx context.Context, m *producer.Message, letter *wire.Record) (producer.Addressee, error) {
	if r.o.Into != "" {
		return r.addresseeInto(m, letter)
	}
	if group := GroupOf(letter.Headers); group != "" {
		return producer.Addressee{Mark: protocol.MarkOnlyGroup, Name: group}, r.checkGroup(ctx, m, group)
	}
	name := QueueOf(letter.Headers)
	if name == "" {
		return producer.Addressee{}, &protocol.Error{Code: protocol.BadRequest, Hint: "name a topic to redrive it into",
			Detail: fmt.Sprintf("%s/%d@%d names no queue", letter.Topic, letter.Partition, letter.Offset)}
	}
	q := r.describeQueue(ctx, m.Topic, name)
	if errors.Is(q.err, protocol.UnknownSubscription) {
		return producer.Addressee{}, queueGone(m.Topic, name)
	}
	// The broker would refuse the copy together with the rest of its batch. The steps of flows never had to match.
	if !q.accepts(m) && !r.returnsToFlow(letter) {
		return producer.Addressee{}, &protocol.Error{Code: protocol.BadRequest, Hint: "correct the filter, or drop the letter",
			Detail: fmt.Sprintf("the filter of queue %s of %s excludes this job", name, m.Topic)}
	}
	return producer.Addressee{Mark: protocol.MarkOnlyName, Name: name}, nil
}

// addresseeInto is addressee for a redrive into the topic Options.Into. The copy m normally goes to all queues of that
// topic, but it also names one whose filter accepts it (MarkAllAndName). The broker refuses the copy if that queue is
// gone or no longer accepts it, so the letter is not removed unless some queue gets the job. Any accepting queue serves
// for that check. A topic without queues takes every message, for its readers and its future queues.
func (r *redrive) addresseeInto(m *producer.Message, letter *wire.Record) (producer.Addressee, error) {
	queues, err := r.queuesOfInto()
	if err != nil || len(queues) == 0 {
		return producer.Addressee{}, err
	}
	own := QueueOf(letter.Headers)
	ownExists := slices.ContainsFunc(queues, func(q describedQueue) bool { return q.name == own })
	if ownExists && r.returnsToFlow(letter) { // only its own queue can continue the flow
		return producer.Addressee{Mark: protocol.MarkOnlyName, Name: own}, nil
	}
	if i := slices.IndexFunc(queues, func(q describedQueue) bool { return q.accepts(m) }); i >= 0 {
		return producer.Addressee{Mark: protocol.MarkAllAndName, Name: queues[i].name}, nil
	}
	return producer.Addressee{}, &protocol.Error{Code: protocol.BadRequest,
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
func (r *redrive) explainRefusal(topic string, letter *wire.Record, err error) error {
	if group := GroupOf(letter.Headers); group != "" && r.o.Into == "" {
		return fmt.Errorf("for group %q: %w", group, err)
	}
	found := rpc.UnknownQueue.Submatches(err)
	if found == nil || found[1] != topic { // the dead-letter topic's own queue can be missing too
		return err
	}
	if r.o.Into != "" {
		return fmt.Errorf("%w; it was removed during the redrive, so redrive again", err)
	}
	return queueGone(topic, QueueOf(letter.Headers))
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

// listQueuesOfInto lists the queues of Options.Into that the user may describe.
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
func (r *redrive) keepKeyOrder(ctx context.Context, p *producer.Producer, key []byte) {
	// Order does not matter without a key or without copies. Without Into, no queue gets the copies of two
	// producers.
	if key == nil || r.o.Drop || r.o.Into == "" {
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
	to  producer.Addressee
	fit sizeFit
}

// producer returns the producer for the copy m of a letter, and creates it on first use. The target queue and the
// compression that a large message needs are options of a producer, so the redrive has one producer for each
// combination.
func (r *redrive) producer(ctx context.Context, m *producer.Message, letter *wire.Record) (*producer.Producer, error) {
	to, err := r.addressee(ctx, m, letter)
	if err != nil {
		return nil, err
	}
	kind := producerKind{to, r.target(ctx, m.Topic).fit(m, r.returnsToOrigin(letter))}
	if p := r.producers[kind]; p != nil {
		return p, nil
	}
	cfg := producer.DefaultConfig()
	cfg.Level, cfg.WaitOnBacklog = protocol.LevelDurable, true
	cfg.RedriveTo, cfg.FullTopics = to, r.full
	cfg.Converted = kind.fit == fitsConverted
	cfg.Oversized = kind.fit == fitsAsLZ4 || cfg.Converted
	cfg.OpenFlags = protocol.OpenNoCreate // the topic may be deleted during the redrive
	p, err := r.c.Producers.New(cfg)
	if err != nil {
		return nil, err
	}
	r.producers[kind] = p
	return p, nil
}

// GroupOf returns the name of the consumer group that gave up a record, or "".
func GroupOf(letter protocol.Headers) string {
	facts, _ := jobwire.SplitDeadLetterHeaders(letter)
	name, _ := facts.Get(jobwire.HeaderOriginGroup)
	return string(name)
}

// groupInPartition is what checkGroup asks about.
type groupInPartition struct {
	group, topic string
	partition    uint32
}

// checkGroup predicts, in a dry run, that the broker refuses the copy m because a group no longer reads its partition.
// Final answers are cached.
func (r *redrive) checkGroup(ctx context.Context, m *producer.Message, group string) error {
	partition, chosen := m.Partition.Number()
	if !r.o.DryRun || !chosen {
		return nil
	}
	key := groupInPartition{group, m.Topic, partition}
	if err, known := r.groups[key]; known {
		return err
	}
	positions, err := r.c.Committed(ctx, group, m.Topic, partition)
	reads := func(p protocol.GroupStart) bool { return p.Committed != protocol.NoStop || p.Epoch != 0 }
	switch {
	case errors.Is(err, protocol.Denied): // a redrive needs no right on the group
		err = nil
	case err != nil && !isRefusal(err):
		return err
	case err == nil && !slices.ContainsFunc(positions, reads):
		err = &protocol.Error{Code: protocol.UnknownSubscription,
			Detail: fmt.Sprintf("group %q, which gave up this record, no longer reads its partition", group),
			Hint:   fmt.Sprintf("start a member of that group, or give the record to all readers (--into %s)", m.Topic)}
	}
	r.groups[key] = err
	return err
}
