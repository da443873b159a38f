package kafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

var errShareGroup = refuse(kerr.GroupIDNotFound, "the group is a share group, not a consumer group")

// checkedGroup is the ID that last passed refuseShareGroup.
type checkedGroup struct {
	name string
	at   time.Time
}

// refuseShareGroup returns errShareGroup if a new consumer group would have the ID of a share group. The coordinator
// searches all topics, so a connection that commits often does not ask each time.
func (c *conn) refuseShareGroup(ctx context.Context, group string) error {
	// The name was checked a moment ago, or no share group could have it.
	if c.checked.name == group && time.Since(c.checked.at) < settingsAge || checkShareGroup(group) != nil {
		return nil
	}
	if _, err := c.callShare(ctx, kafkawire.ShareCheckName, group, kafkawire.ShareRequest{}); err != nil {
		return err
	}
	c.checked = checkedGroup{group, time.Now()}
	return nil
}
