package topics

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// BacklogFacts is the JSON form of protocol.Backlog.
type BacklogFacts struct {
	Messages     uint64 `json:"messages"`
	Share        uint64 `json:"partition_limit"`
	Full         uint32 `json:"full_partitions"`
	Partition    uint32 `json:"partition"`
	Largest      uint64 `json:"largest"`
	Subscription string `json:"subscription"`
	Group        string `json:"group"`
}

// backlogOf asks how close a topic is to its max_backlog, and returns nil if it has none. If a partition has no leader,
// it returns that as the error without asking.
func backlogOf(ctx context.Context, cl *client.Client, view *manage.Availability, info *protocol.TopicInfo) (*BacklogFacts, error) {
	if limit, _ := info.Settings.Get(protocol.SettingMaxBacklog); limit == 0 {
		return nil, nil
	}
	if errors.Is(view.Err(), protocol.NoQuorum) {
		return nil, view.Reason(info.Name)
	}
	b, err := cl.Backlog(ctx, info.Name)
	if err != nil {
		return nil, err
	}
	return new(BacklogFacts(b)), nil
}

// line describes a topic's backlog in relation to its max_backlog: the total, the partitions that are full, and which
// queue or group has the largest backlog.
func (b *BacklogFacts) line(info *protocol.TopicInfo) string {
	limit, _ := info.Settings.Get(protocol.SettingMaxBacklog)
	line := fmt.Sprintf("backlog: %d of %s, %d allowed per partition", b.Messages, display.Count(limit, "message"), b.Share)
	if b.Full > 0 {
		line += fmt.Sprintf("; %d of %s %s publishes", b.Full, display.Count(len(info.Partitions), "partition"),
			display.Plural(b.Full, "is full and refuses", "are full and refuse"))
	}
	if b.Largest == 0 {
		return line
	}
	whose := "that no queue or group consumes"
	if b.Subscription != "" {
		whose = "for queue " + display.Escape(b.Subscription)
	} else if b.Group != "" {
		whose = "for group " + display.Escape(b.Group)
	}
	return fmt.Sprintf("%s\nlargest: %d in %s/%d %s", line, b.Largest, info.Name, b.Partition, whose)
}
