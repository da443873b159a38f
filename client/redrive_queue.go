package client

import (
	"cmp"
	"context"
	"errors"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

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
	return string(topic) == q.cfg.Topic && queueOfLetter(letter) == q.cfg.Spec.Name
}
