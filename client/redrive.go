package client

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/redrive"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// DeadLetterSubscription is the subscription through which dead letters are redriven. The broker creates
// it with the dead-letter topic.
const DeadLetterSubscription = redrive.Subscription

// The headers that give a dead letter's origin, and the header that counts a message's redrives.
const (
	HeaderOriginTopic     = jobwire.HeaderOriginTopic
	HeaderOriginPartition = jobwire.HeaderOriginPartition
	HeaderRedriven        = jobwire.HeaderRedriven
)

// RedriveOptions select the dead letters to redrive.
type RedriveOptions struct {
	Rate   float64            // messages per second; 0 = no limit
	Limit  uint64             // messages to redrive; 0 = no limit
	Filter func(*Record) bool // selects letters, as FailedBy does by queue; nil = all
	Into   string             // a topic whose queues and readers all get the copies; empty = the queue that failed each
	DryRun bool               // only counts; letters that the destination would refuse count as failed

	// OnlyFailed states the default, that each message returns only to the queue that failed it. It cannot be combined
	// with Into.
	OnlyFailed bool

	// Atomic states the default, that letters are moved in transactions.
	Atomic bool

	// Confirm, if it is not nil, is called just before a selected letter is republished, which may be long after
	// Filter saw it. A letter that it declines stays, and counts as Left. Its error ends the redrive.
	Confirm func(*Record) (bool, error)
}

// RedriveStats counts the results of a Redrive.
type RedriveStats struct {
	Redriven uint64            // republished and acked, or would be with DryRun
	Left     uint64            // left out by the filter
	Failed   uint64            // could not be republished, and remain dead letters
	Topics   map[string]uint64 // Redriven by topic

	Cancelled uint64 // cancelled jobs and steps of cancelled flows, which remain dead letters
}

// Redrive returns each dead letter to the queue or group that failed it. The topic's other queues, groups and readers
// do not get the copy. It is published to the original partition, with the key, value, headers and lane, and the
// counter header x-redriven unless that would make the message too large. If the partition no longer exists, one is
// chosen as for a new message.
//
// A step of a flow returns to its flow and its queue, and callbacks are moved after the other letters of their partition.
// Cancelled jobs and steps of cancelled flows are skipped, unless Into names another topic.
//
// A letter is removed only if the queue that failed it gets the copy. It is an error and stays if that queue no longer
// exists, or if its filter excludes the copy. With Into, one queue of that topic must get the copy, unless it has none.
//
// A letter is removed and its copy is stored in one transaction, so no crash loses it or moves it twice. A letter of
// about 4 MiB or more, or one that exceeds max_message_bytes, does not fit a transaction. It is removed once its copy is
// durable. A crash in between repeats a job's copy. A group's copy gets the header x-redrive-of if there is room, by which
// the next redrive finds it and sends no other; that needs the right to read the topic.
//
// When ctx ends, Redrive waits up to 3 s for the letters that it is
// moving. Letters that arrive meanwhile, or that another consumer holds, are left
// for the next call. Several calls at once share the letters. On a topic at its max_backlog it waits
// as a producer with WaitOnBacklog does. Once that has timed out, it does not wait for the topic again: it moves
// what fits, and returns one error for the rest.
//
// The filter may skip any number of letters. Those between selected ones are briefly leased and released,
// which uses no attempt. So are letters that cannot be redriven because their destination is gone, or its schema
// or max_message_bytes would refuse them. Those are not sent, and do not count toward the limit.
//
// Errors: those of the first ten letters that could not be redriven (a deleted topic, a schema, no origin, an
// incomplete letter), the number of the others, and that of selected letters that are ready but were not
// delivered, together with the counts; protocol.UnknownSubscription; protocol.UnknownTopic; the context's error. If
// the subscription is ordered, or the broker does not know protocol.QueueAscending, a filter that skips
// more than consumer_in_flight letters causes protocol.TooLarge.
func (c *Client) Redrive(ctx context.Context, deadLetters string, o RedriveOptions) (RedriveStats, error) {
	return c.moveDead(ctx, deadLetters, o, false)
}

// DropDeadLetters acks dead letters without republishing them, and returns their number. It selects up to
// limit letters (0 means no limit) that filter accepts (nil accepts all). Its errors are those of Redrive.
func (c *Client) DropDeadLetters(ctx context.Context, deadLetters string, filter func(*Record) bool, limit uint64) (uint64, error) {
	stats, err := c.moveDead(ctx, deadLetters, RedriveOptions{Filter: filter, Limit: limit}, true)
	return stats.Redriven, err
}

// FailedBy returns a filter for RedriveOptions and DropDeadLetters that selects the letters of one queue. All queues of a
// topic share a dead-letter topic by default.
func FailedBy(queue string) func(*Record) bool {
	return func(letter *Record) bool { return redrive.QueueOf(letter.Headers) == queue }
}

// Redrive returns this queue's dead letters to it. The letters of other queues stay. It is Client.Redrive on the queue's
// present dead-letter topic, and o.Into must be empty. o.Filter chooses among the queue's letters.
//
// Errors: those of Client.DescribeSubscription and Client.Redrive.
func (q *Queue) Redrive(ctx context.Context, o RedriveOptions) (RedriveStats, error) {
	info, err := q.c.DescribeSubscription(ctx, q.cfg.Topic, q.cfg.Spec.Name)
	if err != nil {
		return RedriveStats{}, err
	}
	deadLetters := cmp.Or(info.Spec.DeadLetter, q.cfg.Topic+protocol.DeadLetterSuffix)
	if deadLetters == protocol.NoDeadLetter {
		return RedriveStats{}, nil
	}
	if q.c.lacksLetterQueue(ctx, deadLetters) {
		return RedriveStats{}, nil
	}
	chosen := o.Filter
	o.Filter = func(letter *Record) bool { return q.failed(letter) && (chosen == nil || chosen(letter)) }
	o.OnlyFailed = true
	return q.c.Redrive(ctx, deadLetters, o)
}

// lacksLetterQueue reports that a dead-letter topic or its queue is missing. They are created for the first letter.
func (c *Client) lacksLetterQueue(ctx context.Context, deadLetters string) bool {
	_, err := c.DescribeSubscription(ctx, deadLetters, DeadLetterSubscription)
	return errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownSubscription)
}

// failed reports whether a dead letter is one of this queue. Queues of several topics can share a name and a dead-letter
// topic.
func (q *Queue) failed(letter *Record) bool {
	facts, _ := jobwire.SplitDeadLetterHeaders(letter.Headers)
	topic, _ := facts.Get(jobwire.HeaderOriginTopic)
	return string(topic) == q.cfg.Topic && redrive.QueueOf(letter.Headers) == q.cfg.Spec.Name
}

// Redrive returns this group's dead letters to it, as Client.Redrive does. o.Into must be empty.
func (g *Group) Redrive(ctx context.Context, o RedriveOptions) (RedriveStats, error) {
	total := RedriveStats{Topics: make(map[string]uint64)}
	var errs []error
	for _, topic := range g.cfg.Topics {
		deadLetters := topic + protocol.DeadLetterSuffix
		if g.c.lacksLetterQueue(ctx, deadLetters) {
			continue
		}
		own := o
		own.OnlyFailed = true
		own.Filter = func(letter *Record) bool {
			return redrive.GroupOf(letter.Headers) == g.cfg.Group && (o.Filter == nil || o.Filter(letter))
		}
		if o.Limit > 0 {
			own.Limit -= total.Redriven
		}
		stats, err := g.c.Redrive(ctx, deadLetters, own)
		errs = append(errs, err)
		total.Redriven += stats.Redriven
		total.Left += stats.Left
		total.Failed += stats.Failed
		for name, n := range stats.Topics {
			total.Topics[name] += n
		}
		if limitReached := o.Limit > 0 && total.Redriven >= o.Limit; limitReached || ctx.Err() != nil {
			break
		}
	}
	return total, errors.Join(errs...)
}

// moveDead implements Redrive and, with drop set, DropDeadLetters.
func (c *Client) moveDead(ctx context.Context, deadLetters string, o RedriveOptions, drop bool) (RedriveStats, error) {
	options := redrive.Options{Rate: o.Rate, Limit: o.Limit, Into: o.Into, DryRun: o.DryRun, OnlyFailed: o.OnlyFailed, Drop: drop}
	if o.Filter != nil {
		options.Filter = func(letter *wire.Record) bool { return o.Filter((*Record)(letter)) }
	}
	if o.Confirm != nil {
		options.Confirm = func(letter *wire.Record) (bool, error) { return o.Confirm((*Record)(letter)) }
	}
	stats, err := redrive.Run(ctx, redrive.Client{Admin: c, Producers: c.producers, LetterQueue: c.letterQueue}, deadLetters, options)
	return RedriveStats(stats), err
}

// letterQueue implements redrive.Client.LetterQueue.
func (c *Client) letterQueue(topic string, partition uint32, prefetch int) (queue.Config, error) {
	q, err := c.Queue(topic, DeadLetterSubscription, NoCreate(), QueuePartition(partition), Prefetch(prefetch),
		AutoExtend(24*time.Hour), DrainTimeout(c.peer.RequestTimeout))
	if err != nil {
		return queue.Config{}, err
	}
	return q.cfg, nil
}
