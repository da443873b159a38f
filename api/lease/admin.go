package lease

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Labels returns the labels of a queue and when it was created. Any right on its topic allows that, so that a sender
// can read them too.
//
// Errors: protocol.UnknownTopic, UnknownSubscription.
func Labels(ctx context.Context, s *native.Session, q Queue) (reply settingrules.LabelReply, err error) {
	payload, err := s.Ask(ctx, protocol.OpSubscriptionLabels, 0, q.Topic, &protocol.SubscriptionName{Name: q.Name})
	if err == nil {
		err = reply.Decode(payload)
	}
	return reply, err
}

// Label removes labels of a queue and then sets others, atomically. It needs the rights that alter the queue.
//
// Errors: those of Labels; protocol.TooLarge beyond the limits of package settingrules.
func Label(ctx context.Context, s *native.Session, q Queue, remove []string, set settingrules.Labels) error {
	change := &settingrules.LabelChange{Name: q.Name, Remove: remove, Set: set}
	if err := change.Check(); err != nil {
		return err
	}
	_, err := s.Ask(ctx, protocol.OpSubscriptionLabel, 0, q.Topic, change)
	return err
}

// Purge discards a queue's unsettled messages. With the flag protocol.PurgeDelayed it first cancels the topic's delayed
// messages, for all of its readers. Waiting receives go on. It is not repeated once it may have taken effect.
func Purge(ctx context.Context, s *native.Session, q Queue, flags uint16) error {
	payload, err := s.AskOnce(ctx, protocol.OpSubscriptionPurge, flags, q.Topic, &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: q.Name})
	var reply protocol.CleanupReply
	if err == nil {
		err = reply.Decode(payload)
	}
	if failed := rpc.FailedItems(reply.Items); err == nil && len(failed) > 0 {
		err = &protocol.Error{Code: failed[0].Status, Detail: fmt.Sprintf("the purge of %s of %s failed in partition %d", q.Name, q.Topic, failed[0].Partition)}
	}
	return err
}
