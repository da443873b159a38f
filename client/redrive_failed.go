package client

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/internal/message/deadheader"
	"github.com/millrace-mq/millrace/protocol"
)

// addressee is the subscription that gets a redriven message with OnlyFailed.
type addressee struct {
	generation uint32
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
	key := [2]string{topic, string(name)}
	to, known := r.addressees[key]
	if !known {
		info, err := r.c.DescribeSubscription(ctx, topic, key[1])
		to = addressee{info.Generation, err}
		r.addressees[key] = to
	}
	return to.generation, to.err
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
