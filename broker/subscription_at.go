package broker

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// startOffsets has the first offset of a new subscription in each partition. If it is nil, the spec's position applies.
type startOffsets []uint64

// position returns the position that each partition must resolve before limit is called. With explicit offsets that is
// the end, which caps them.
func (o startOffsets) position(spec *protocol.SubscriptionSpec) protocol.Position {
	if o == nil {
		return spec.From
	}
	return protocol.End
}

// limit returns the subscription's first offset in a partition, given the resolved position. An explicit offset is
// capped at the partition's end, because a later one would skip future messages. A partition without an explicit offset
// starts at 0.
func (o startOffsets) limit(partition int, resolved uint64) uint64 {
	switch {
	case o == nil:
		return resolved
	case partition >= len(o):
		return 0
	}
	return min(o[partition], resolved)
}

// CreateSubscriptionAt creates a queue that begins at a given offset in each partition, instead of at one position.
// spec must already be complete, since no defaults are filled in.
// An offset outside the log is moved to its nearer end.
func (b *Broker) CreateSubscriptionAt(ctx context.Context, topic string, spec protocol.SubscriptionSpec, starts []uint64) error {
	t, err := b.Topic(topic)
	if err != nil {
		return err
	}
	spec.From = settingrules.NamedStart(protocol.Start) // a partition that misses the record skips nothing
	spec.Settings = spec.Settings.WithPaused(false)
	return b.catalog.edit(t, func() error {
		if b.catalog.subscription(t, spec.Name) != nil {
			return &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("queue %s of topic %s", spec.Name, topic)}
		}
		return b.catalog.createSubscription(ctx, t, spec, starts)
	}, nil)
}
