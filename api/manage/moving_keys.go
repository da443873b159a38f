package manage

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// CheckMovingKeys returns the refusal that changes of a topic's partitions or key_hash would get now, for a preview that
// sends no change. In a cluster it covers only the partitions of the node that answers. Any other error is left to the
// change itself, because a preview needs no right to alter the topic.
func CheckMovingKeys(ctx context.Context, cl *client.Client, topic string, changes protocol.TopicSettings, allowsReorder bool) error {
	_, setsPartitions := changes.Get(protocol.SettingPartitions)
	_, setsHash := changes.Get(protocol.SettingKeyHash)
	if !setsPartitions && !setsHash {
		return nil
	}
	accepted := settingrules.ReorderNone
	if allowsReorder {
		accepted = settingrules.ReorderAll
	}
	err := raw.Of(cl).Ask(ctx, protocol.OpPreflight, topic, rpc.PreflightOf(protocol.OpTopicAlter, uint16(accepted), &changes), new(rpc.PreflightReply))
	if errors.Is(err, protocol.BadRequest) {
		return err
	}
	return nil
}
