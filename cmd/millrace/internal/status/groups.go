package status

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/client"
)

// GroupsMissing is the notice for a list of groups while GroupsIncomplete is true.
const GroupsMissing = "groups may be missing, because a partition's leader does not answer"

// GroupsIncomplete reports whether the broker says that it may omit groups or their topics.
func GroupsIncomplete(ctx context.Context, cl *client.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	yes, _ := cl.GroupsIncomplete(ctx) // an older broker cannot tell
	return yes
}
