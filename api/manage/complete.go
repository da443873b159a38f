package manage

import (
	"context"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// CompleteTopicChange returns the change that a complete declaration makes to an existing topic.
func CompleteTopicChange(ctx context.Context, c *client.Client, topic string, declared protocol.TopicSettings) (protocol.TopicSettings, error) {
	info, err := c.DescribeTopic(ctx, topic)
	if err != nil {
		return nil, err
	}
	defaults, err := c.TopicDefaults(ctx, topic)
	if err != nil {
		return nil, err
	}
	return settingrules.CompleteTopic(info.Settings, declared, defaults), nil
}

// KeptInTopic is settingrules.KeptInTopic with the broker's defaults. It is only advice, so it is empty if they cannot be
// read.
func KeptInTopic(ctx context.Context, c *client.Client, info *protocol.TopicInfo, declared protocol.TopicSettings) []string {
	defaults, err := c.TopicDefaults(ctx, info.Name)
	if err != nil {
		return nil
	}
	return settingrules.KeptInTopic(info.Settings, declared, defaults)
}
